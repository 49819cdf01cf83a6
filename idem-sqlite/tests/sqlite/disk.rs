//! A disk that is full, slow, stalled or broken, and a clock that was never set. These tests need Linux and `cc`.
#![cfg(target_os = "linux")]

use std::path::PathBuf;
use std::pin::pin;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use futures_util::future::join_all;
use idem::store::protocol::ClaimReply;
use idem::store::{Store, StoreError, StoreErrorKind};
use idem::testing::FaultyStore;
use idem::{CachedStore, Engine, EngineBuilder, ErrorKind, Fallback, MemoryStore, OnOutage, Policy};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Db, LIMIT, assert_names, claim, replays, rerun, ship};

const VARIABLE: &str = "IDEM_FAULTS";

struct Faults(PathBuf);

impl Faults {
    /// Runs the calling test, which is `name`, again in a process with `disk.c` preloaded. Returns `Some` only there.
    fn preloaded(name: &str) -> Option<Self> {
        if let Some(dir) = env::var_os(VARIABLE) {
            return Some(Self(dir.into()));
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("disk.c"), include_str!("disk.c")).unwrap();
        let args = ["-shared", "-fPIC", "-o", "disk.so", "disk.c", "-ldl"];
        assert!(Command::new("cc").args(args).current_dir(&dir).status().unwrap().success());
        let mut child = rerun(&format!("disk::{name}"));
        let output = child.env("LD_PRELOAD", dir.path().join("disk.so")).env(VARIABLE, dir.path()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        None
    }

    fn begin(&self, fault: &str) {
        fs::write(self.0.join(fault), "").unwrap();
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.0.join(fault)).unwrap();
    }

    /// Asserts that during `fault` new calls fail with `cause` and finished ones replay, and that calls then resume.
    async fn assert_only_writes_fail(&self, fault: &str, cause: &str) {
        let db = Db::new();
        let engine = db.engine();
        let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
        let tolerant = Engine::builder(db.store()).policy(policy).store_timeout(LIMIT).build().unwrap();
        ship(&engine, "order").await.unwrap();

        self.begin(fault);
        let (new, is_replayed) = tokio::join!(biased; ship(&engine, "new"), replays(&engine, "order"));
        let error = new.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
        assert_names(&error, cause);
        assert!(is_replayed && replays(&tolerant, "order").await);
        assert!(engine.ready().await.unwrap_err().to_string().contains(cause));

        self.end(fault);
        engine.ready().await.unwrap();
        assert!(!replays(&engine, "new").await);
        assert!(replays(&engine, "order").await);
    }
}

#[tokio::test]
async fn a_full_disk_fails_only_writes() {
    let Some(faults) = Faults::preloaded("a_full_disk_fails_only_writes") else { return };
    faults.assert_only_writes_fail("full", "the disk is full").await;
}

#[tokio::test]
async fn a_clock_that_was_never_set_fails_only_writes() {
    let Some(faults) = Faults::preloaded("a_clock_that_was_never_set_fails_only_writes") else { return };
    faults.assert_only_writes_fail("unset-clock", "the system clock is before 2026").await;
}

#[tokio::test]
async fn a_result_is_stored_once_the_disk_has_room_again() {
    let Some(faults) = Faults::preloaded("a_result_is_stored_once_the_disk_has_room_again") else { return };
    let db = Db::new();
    let engine = db.engine();
    let mut call = pin!(engine.operation("orders.ship").key("order").run(async |_| {
        faults.begin("full");
        Ok::<_, idem::Error>("parcel of order".to_owned())
    }));
    while !faults.0.join("full").exists() {
        assert!(timeout(Duration::from_millis(200), &mut call).await.is_err());
    }
    assert!(timeout(Duration::from_millis(200), &mut call).await.is_err());
    faults.end("full");
    call.await.unwrap();
    assert!(replays(&engine, "order").await);
}

#[tokio::test]
async fn no_reply_is_sent_before_the_commit_is_on_disk() {
    let Some(faults) = Faults::preloaded("no_reply_is_sent_before_the_commit_is_on_disk") else { return };
    let db = Db::new();
    let store = db.store();
    let claim = claim("order");
    faults.begin("stalled");
    let mut claimed = pin!(store.claim(&claim));
    let mut read = pin!(store.read(&claim.identity));
    tokio::select! {
        biased;
        reply = &mut claimed => panic!("{reply:?}"),
        reply = &mut read => panic!("{reply:?}"),
        () = sleep(Duration::from_millis(300)) => faults.end("stalled"),
    }
    assert!(matches!(claimed.await, Ok(ClaimReply::Acquired(_))));
    assert!(read.await.unwrap().record.is_some());
}

#[tokio::test]
async fn a_commit_whose_flush_fails_is_ambiguous() {
    let Some(faults) = Faults::preloaded("a_commit_whose_flush_fails_is_ambiguous") else { return };
    let db = Db::new();
    let store = db.store();
    let claim = claim("order");
    faults.begin("broken");
    let reply = store.claim(&claim).await;
    assert!(matches!(reply, Err(StoreError::Ambiguous(_))), "{reply:?}");
    faults.end("broken");
    assert!(matches!(store.claim(&claim).await, Ok(ClaimReply::Acquired(_))));
}

#[tokio::test]
async fn slow_commits_cause_one_warning() {
    let Some(faults) = Faults::preloaded("slow_commits_cause_one_warning") else { return };
    let log = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).init();
    let db = Db::new();
    let mut store = db.store();
    store.set_timeout(Duration::from_millis(100));
    faults.begin("slow");
    for key in ["first", "second"] {
        store.claim(&claim(key)).await.unwrap();
    }
    assert_eq!(fs::read_to_string(log.path()).unwrap().matches("raise `store_timeout`").count(), 1);
}

/// Returns builders whose calls reach a new file directly, through each wrapper, and as a fallback's store.
fn builders(dbs: &[Db; 4]) -> [EngineBuilder; 4] {
    [
        Engine::builder(dbs[0].store()),
        Engine::builder(CachedStore::new(dbs[1].store(), 1 << 20, LIMIT)),
        Engine::builder(FaultyStore::new(dbs[2].store())),
        Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(dbs[3].store()).overlap()),
    ]
}

#[tokio::test]
async fn by_default_a_job_outlasts_a_flush_of_two_seconds() {
    let Some(faults) = Faults::preloaded("by_default_a_job_outlasts_a_flush_of_two_seconds") else { return };
    let dbs = [(); 4].map(|()| Db::new());
    let engines = builders(&dbs).map(|builder| builder.policy(Policy::new().at_most_once()).build().unwrap());
    faults.begin("stalled");
    let flush = async {
        sleep(Duration::from_secs(2)).await;
        faults.end("stalled");
    };
    let (outcomes, ()) = tokio::join!(join_all(engines.iter().map(|engine| ship(engine, "order"))), flush);
    let have_run: Vec<_> = outcomes.iter().map(|outcome| outcome.as_ref().is_ok_and(|it| !it.is_replayed())).collect();
    assert_eq!(have_run, [true; 4], "{outcomes:?}");
}

/// The clock is paused, so it skips to each timeout while the store's thread waits for the disk.
#[tokio::test(start_paused = true)]
async fn a_store_timeout_replaces_the_default_of_ten_seconds() {
    let Some(faults) = Faults::preloaded("a_store_timeout_replaces_the_default_of_ten_seconds") else { return };
    for (explicit, expected) in [(None, 10), (Some(Duration::from_secs(1)), 1)] {
        let db = Db::new();
        let builder = explicit.into_iter().fold(Engine::builder(db.store()), EngineBuilder::store_timeout);
        let engine = builder.build().unwrap();
        faults.begin("stalled");
        let began = Instant::now();
        let error = ship(&engine, "order").await.unwrap_err();
        assert_eq!((error.kind(), began.elapsed().as_secs()), (ErrorKind::Store(StoreErrorKind::Ambiguous), expected));
        faults.end("stalled");
    }
}
