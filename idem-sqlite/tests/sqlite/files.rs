//! Paths that cannot be used, and files that are foreign, damaged, deleted or newer.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::Barrier;
use std::thread;

use idem::{Engine, ErrorKind, OnOutage, Policy, SqliteStore};
use rusqlite::config::DbConfig;

use crate::support::{Db, assert_names, engine, replays, ship};

#[track_caller]
fn assert_refused(path: impl AsRef<Path>, cause: &str) {
    let error = SqliteStore::open(path).unwrap_err();
    assert!(error.to_string().contains(cause), "{error}");
    assert_eq!(format!("{error:?}"), error.to_string());
}

/// Asserts that the file is refused and left as it is, with no other file beside it.
#[track_caller]
fn assert_untouched(db: &Db, cause: &str) {
    let before = db.bytes();
    assert_refused(&db.path, cause);
    assert!(db.bytes() == before, "the file has changed");
    assert_eq!(fs::read_dir(&db.dir).unwrap().count(), 1);
}

/// Asserts that a new call fails with `Config`, even though its policy tolerates an outage.
async fn assert_misconfigured(engine: &Engine, cause: &str) {
    let call = engine.operation("orders.ship").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key("new");
    let error = call.run(async |_| Ok::<(), idem::Error>(())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert_names(&error, cause);
}

#[test]
fn a_store_opens_without_a_runtime_and_serves_one_after_another() {
    let db = Db::new();
    let engine = db.engine();
    assert_eq!(fs::metadata(&db.path).unwrap().permissions().mode() & 0o777, 0o600);
    for is_replay in [false, true] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(runtime.block_on(replays(&engine, "order")), is_replay);
    }
}

#[test]
fn an_unusable_path_is_explained() {
    let db = Db::new();
    for path in ["", ":memory:", "file:idem.db", "sqlite:idem.db", "sqlite://idem.db"] {
        assert_refused(path, "expected the path of a file");
    }
    assert_refused(db.dir.path().join("missing/idem.db"), "missing/idem.db: its directory does not exist");
    assert_refused(&db.dir, "not a regular file");
    let link = db.dir.path().join("link.db");
    symlink(&db.path, &link).unwrap();
    assert_refused(link, "a link to a file that does not exist");
    fs::write(&db.path, "").unwrap();
    assert_refused(db.path.join("idem.db"), "Not a directory");
    assert_refused(db.dir.path().join("line\nbreak/idem.db"), r"line\nbreak");
}

#[test]
fn open_existing_creates_nothing() {
    let db = Db::new();
    assert!(SqliteStore::open_existing(&db.path).unwrap_err().to_string().contains("No such file"));
    assert!(!db.path.exists());
    fs::write(&db.path, "").unwrap();
    assert!(SqliteStore::open_existing(&db.path).unwrap_err().to_string().contains("not an idem store"));
    assert_eq!(db.bytes(), [0_u8; 0]);
    drop(db.store());
    SqliteStore::open_existing(&db.path).unwrap();
}

#[test]
fn stores_that_start_together_share_one_new_file() {
    for _ in 0..5 {
        let db = Db::new();
        let barrier = Barrier::new(4);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    barrier.wait();
                    db.store()
                });
            }
        });
        assert_eq!(db.rows(), 0);
    }
}

#[test]
fn another_programs_file_is_left_alone() {
    for sql in [
        "CREATE TABLE users (name TEXT)",
        "PRAGMA user_version = 1",
        "PRAGMA application_id = 7",
        "PRAGMA journal_mode = WAL; CREATE TABLE idem_records (key TEXT)",
    ] {
        let db = Db::new();
        db.run(sql);
        assert_untouched(&db, "not an idem store");
    }
    // SQLite takes a file of one byte for an empty database.
    for (content, cause) in [("\n", "not an idem store"), ("name,cents\nada,4200\n", "not a SQLite database")] {
        let db = Db::new();
        fs::write(&db.path, content).unwrap();
        assert_untouched(&db, cause);
    }
}

#[test]
fn the_wal_of_another_program_that_did_not_close_its_file_is_left_alone() {
    let db = Db::new();
    let other = rusqlite::Connection::open(&db.path).unwrap();
    other.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    other.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE users (name TEXT)").unwrap();
    drop(other);
    let files = || (db.bytes(), fs::read(format!("{}-wal", db.path.display())).unwrap());
    let before = files();
    assert_refused(&db.path, "not an idem store");
    assert!(files() == before, "the files have changed");
}

#[tokio::test]
async fn a_newer_format_is_refused_even_if_it_appears_while_the_file_is_open() {
    let db = Db::new();
    let engine = db.engine();
    ship(&engine, "order").await.unwrap();
    db.run("PRAGMA user_version = 2");
    assert_misconfigured(&engine, "has format 2").await;
    assert_eq!(ship(&engine, "order").await.unwrap_err().kind(), ErrorKind::Config);
    assert_untouched(&db, "upgrade idem");
}

#[tokio::test]
async fn a_damaged_file_is_never_recreated() {
    let db = Db::new();
    ship(&db.engine(), "order").await.unwrap();
    let mut bytes = db.bytes();
    fs::write(&db.path, &bytes[..6000]).unwrap();
    assert_untouched(&db, "damaged");

    // Only the first page is intact, so the damage shows when a call reads a record.
    bytes[4096..].fill(0xff);
    fs::write(&db.path, &bytes).unwrap();
    assert_misconfigured(&db.engine(), "damaged").await;
    assert!(db.bytes() == bytes, "the file has changed");
}

#[tokio::test]
async fn a_deleted_file_acknowledges_no_write_but_still_replays() {
    for journal_mode in ["DELETE", "WAL"] {
        let db = Db::new();
        drop(db.store());
        db.run(&format!("PRAGMA journal_mode = {journal_mode}"));
        let engine = db.engine();
        ship(&engine, "order").await.unwrap();
        fs::remove_file(&db.path).unwrap();
        assert_misconfigured(&engine, "deleted or replaced").await;
        assert!(engine.ready().await.unwrap_err().to_string().contains("deleted or replaced"));
        assert!(replays(&engine, "order").await);
        assert!(!db.path.exists());
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_advice_for_a_deleted_file_keeps_its_records() {
    let db = Db::new();
    let engine = db.engine();
    ship(&engine, "order").await.unwrap();
    let deleted = format!("{} (deleted)", db.path.canonicalize().unwrap().display());
    fs::remove_file(&db.path).unwrap();
    let error = ship(&engine, "next").await.unwrap_err();
    assert_names(&error, "restore it before you restart");
    assert_names(&error, "copy it from /proc/PID/fd");

    let mut descriptors = fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let descriptor = descriptors.find(|path| fs::read_link(path).is_ok_and(|target| target == Path::new(&deleted)));
    fs::copy(descriptor.unwrap(), &db.path).unwrap();
    drop(engine);
    let restarted = db.engine();
    assert!(replays(&restarted, "order").await);
    assert!(!replays(&restarted, "next").await);
}

#[tokio::test]
async fn a_replaced_file_is_not_used_until_it_is_opened_again() {
    let db = Db::new();
    let engine = db.engine();
    ship(&engine, "order").await.unwrap();
    let backup = db.dir.path().join("backup.db");
    db.run(&format!("VACUUM INTO '{}'", backup.display()));
    fs::rename(backup, &db.path).unwrap();
    assert_misconfigured(&engine, "deleted or replaced").await;
    assert_eq!(ship(&engine, "order").await.unwrap_err().kind(), ErrorKind::Config);
    assert!(replays(&db.engine(), "order").await);
}

/// A deploy can point a link such as `current` elsewhere while the old process still runs.
#[tokio::test]
async fn a_store_keeps_its_file_when_a_link_to_it_changes() {
    let db = Db::new();
    let link = db.dir.path().join("current");
    symlink(&db.dir, &link).unwrap();
    let engine = engine(SqliteStore::open(link.join("idem.db")).unwrap());
    fs::remove_file(link).unwrap();
    assert!(!replays(&engine, "order").await);
    assert!(replays(&db.engine(), "order").await);
}
