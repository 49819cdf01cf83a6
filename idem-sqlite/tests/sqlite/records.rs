//! The protocol, the stored format, expiry and listing.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use idem::admin::Expected;
use idem::preflight::{Fault, Grade};
use idem::store::protocol::{ClaimReply, List};
use idem::store::{Store, conformance};
use idem::{Durability, Engine, Error, ErrorKind, Identity, Outcome, Policy};

use crate::support::{Db, claim, replays, ship};

/// The suite's leases are shorter than a flush can take on a busy disk, so this prefers a directory in memory.
async fn conforms(journal_mode: &str) {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let db = Db { path: dir.path().join("idem.db"), dir };
    drop(db.store());
    db.run(&format!("PRAGMA journal_mode = {journal_mode}"));
    let store = db.store();
    conformance::all(&store).await;
    let mode: String = db.connect().query_row("PRAGMA journal_mode", [], |row| row.get(0)).unwrap();
    assert_eq!(mode, journal_mode);
}

#[tokio::test]
async fn the_sqlite_store_conforms() {
    conforms("delete").await;
}

#[tokio::test]
async fn a_file_that_was_switched_to_wal_conforms() {
    conforms("wal").await;
}

/// Later releases must open exactly this file.
#[tokio::test]
async fn a_first_call_takes_two_commits_and_a_replay_none() {
    let db = Db::new();
    let engine = db.engine();
    // Each commit increments the change counter in the file's header.
    let commits = || u32::from_be_bytes(db.bytes()[24..28].try_into().unwrap());
    for (is_replayed, expected) in [(false, 2), (true, 0)] {
        let before = commits();
        assert_eq!(replays(&engine, "order").await, is_replayed);
        assert_eq!(commits() - before, expected);
    }
}

#[tokio::test]
async fn a_file_of_format_1_replays_its_results() {
    let db = Db::new();
    db.run(include_str!("format-1.sql"));
    let engine = db.engine();
    assert!(replays(&engine, "order-1").await);
    assert!(!replays(&engine, "order-2").await);

    let new = Db::new();
    drop(new.store());
    let describe = |db: &Db| {
        let query = "SELECT group_concat(sql, ';') FROM (SELECT sql FROM sqlite_master ORDER BY name)";
        let schema: String = db.connect().query_row(query, [], |row| row.get(0)).unwrap();
        let words: Vec<_> = schema.split_whitespace().map(str::to_owned).collect();
        (db.number("PRAGMA application_id"), db.number("PRAGMA user_version"), words)
    };
    assert_eq!(describe(&new), describe(&db));
}

#[tokio::test]
async fn an_unreadable_record_fails_only_its_own_request() {
    let db = Db::new();
    let store = db.store();
    db.run("INSERT INTO idem_records VALUES (1, 'conformance::5', 9000000000000, 'text')");
    let claims: Vec<_> = (0..10).map(|key| claim(&key.to_string())).collect();
    let mut replies = join_all(claims.iter().map(|claim| store.claim(claim))).await;
    assert!(matches!(replies.remove(5), Ok(ClaimReply::Corrupt(_))));
    assert!(replies.iter().all(|reply| matches!(reply, Ok(ClaimReply::Acquired(_)))), "{replies:?}");
}

#[tokio::test]
async fn the_file_stops_growing_once_records_expire() {
    let db = Db::new();
    let engine = db.engine();
    ship(&engine, "kept").await.unwrap();
    let mut pages = Vec::new();
    for round in 0..6 {
        db.run("UPDATE idem_records SET expires_at = 0 WHERE identity NOT LIKE '%kept'");
        let orders: Vec<_> = (0..500).map(|order| format!("{order:03}-{round}")).collect();
        join_all(orders.iter().map(|order| replays(&engine, order))).await;
        assert_eq!(db.rows(), 501);
        pages.push(db.number("PRAGMA page_count"));
    }
    assert!(pages[5] < pages[0] * 3 / 2, "{pages:?}");
    assert!(replays(&engine, "kept").await);
}

#[tokio::test]
async fn the_file_stops_growing_if_small_claims_become_large_results() {
    let db = Db::new();
    let engine = db.engine();
    let mut pages = Vec::new();
    for round in 0..5 {
        db.run("UPDATE idem_records SET expires_at = 0");
        let calls = (0..64).map(|order| {
            let bytes = if order % 4 == 0 { 500_000 } else { 10 };
            engine.operation("reports.build").key(&(round, order)).run(async move |_| Ok::<_, Error>("-".repeat(bytes)))
        });
        assert!(join_all(calls).await.iter().all(Result::is_ok));
        pages.push(db.number("PRAGMA page_count"));
    }
    assert!(pages[4] < pages[0] * 5 / 4, "{pages:?}");
}

#[tokio::test]
async fn each_new_record_deletes_two_expired_ones() {
    let db = Db::new();
    let engine = db.engine();
    for order in 0..10 {
        ship(&engine, &order.to_string()).await.unwrap();
    }
    db.run("UPDATE idem_records SET expires_at = 0");
    ship(&engine, "new").await.unwrap();
    assert_eq!(db.rows(), 9);
    assert!(!replays(&engine, "9").await, "an expired record is not replayed");
}

#[tokio::test]
async fn an_erased_result_is_not_left_in_the_file() {
    let db = Db::new();
    let engine = db.engine();
    let call = engine.operation("orders.ship").key("order");
    call.run(async |_| Ok::<_, Error>("secret address ".repeat(2000))).await.unwrap();
    let has_secret = || db.bytes().windows(6).any(|bytes| bytes == b"secret");
    assert!(has_secret());

    let identity = Identity::from_text("orders.ship::order").unwrap();
    let fence = engine.read(&identity).await.unwrap().record.unwrap().fence;
    engine.amend(&identity, Expected::Completed(fence)).erase().await.unwrap();
    assert!(!has_secret());
}

#[tokio::test]
async fn a_sweep_erases_only_expired_results() {
    let db = Db::new();
    let engine = db.engine();
    for order in ["secret", "kept"] {
        ship(&engine, order).await.unwrap();
    }
    db.run("PRAGMA secure_delete = ON; UPDATE idem_records SET expires_at = expires_at - 86402000 WHERE id = 1");
    let has_secret = || db.bytes().windows(6).any(|bytes| bytes == b"secret");
    assert!(has_secret());
    db.store().delete_expired().await.unwrap();
    assert!(!has_secret());
    assert!(replays(&engine, "kept").await);
}

#[tokio::test]
async fn a_listing_is_paginated_by_rows_and_by_bytes() {
    for (rows, bytes) in [(2500, 1), (9, 300_000)] {
        let db = Db::new();
        let store = db.store();
        db.run(&format!(
            "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < {rows})
             INSERT INTO idem_records SELECT id, 'n::' || id, 9000000000000, zeroblob({bytes}) FROM n;
             INSERT INTO idem_records VALUES (NULL, 'n::expired', 0, ''), (NULL, 'nn::1', 9000000000000, '')"
        ));
        let mut list = List::first(Some("n".into()));
        let mut found = Vec::new();
        let mut pages = 0;
        loop {
            let page = store.list(&list).await.unwrap();
            pages += 1;
            found.extend(page.found.into_iter().map(|found| found.identity));
            list.from = page.next;
            if list.from.is_none() {
                break;
            }
        }
        assert_eq!((found.len(), found.iter().collect::<HashSet<_>>().len(), pages), (rows, rows, 3));
    }
}

#[tokio::test]
async fn fsynced_is_supported_and_replicated_is_refused() {
    let db = Db::new();
    let timeout = Duration::from_secs(5);
    let engine = db.engine();
    let call = |level| {
        let call = engine.operation("orders.ship").policy(Policy::new().durability(level)).key("order");
        call.run(async |_| Ok::<Outcome<()>, Error>(().into()))
    };
    let replicated = Durability::Replicated { replicas: 1, timeout };
    assert_eq!(call(replicated).await.unwrap_err().kind(), ErrorKind::Config);
    assert!(call(Durability::Fsynced { timeout }).await.unwrap().is_durable());
    assert!(Engine::builder(db.store()).policy(Policy::new().durability(replicated)).build().is_err());
}

#[tokio::test]
async fn preflight_grades_every_fault_and_warns_about_wal_mode() {
    let db = Db::new();
    let preflight = db.engine().preflight().await.unwrap();
    let grades: Vec<_> = Fault::ALL.iter().map(|&fault| preflight.grade(fault)).collect();
    assert_eq!(grades, [Grade::Survives, Grade::Survives, Grade::Survives, Grade::Loses]);
    assert_eq!(preflight.warnings(), [""; 0]);
    db.run("PRAGMA journal_mode = WAL");
    assert!(db.engine().preflight().await.unwrap().warnings()[0].contains("WAL mode"));
}
