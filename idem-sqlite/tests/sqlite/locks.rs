//! Shared commits, cancellation, and the locks of other programs.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::poll;
use idem::store::protocol::ClaimReply;
use idem::store::{Store, StoreError};

use crate::support::{Db, LIMIT, claim, ship};

/// Returns the change counter in the file's header.
fn commits(db: &Db) -> u32 {
    u32::from_be_bytes(db.bytes()[24..28].try_into().unwrap())
}

#[tokio::test]
async fn up_to_64_waiting_requests_share_a_commit_and_do_not_block_the_runtime() {
    let db = Db::new();
    let mut store = db.store();
    store.set_timeout(LIMIT);
    let before = commits(&db);
    let other = db.connect();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let claims: Vec<_> = (0..100).map(|key| claim(&(key % 90).to_string())).collect();
    let mut replies = pin!(tokio::task::unconstrained(join_all(claims.iter().map(|claim| store.claim(claim)))));
    assert!(poll!(&mut replies).is_pending());
    other.execute_batch("ROLLBACK").unwrap();

    let replies = replies.await;
    assert!(replies[..90].iter().all(|reply| matches!(reply, Ok(ClaimReply::Acquired(_)))), "{replies:?}");
    assert!(replies[90..].iter().all(|reply| matches!(reply, Ok(ClaimReply::InFlight { .. }))), "{replies:?}");
    assert_eq!(commits(&db) - before, 2);
}

#[tokio::test]
async fn a_request_that_is_cancelled_while_it_waits_is_skipped() {
    let db = Db::new();
    let mut store = db.store();
    store.set_timeout(LIMIT);
    let other = db.connect();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(poll!(Box::pin(store.claim(&claim("cancelled")))).is_pending());
    other.execute_batch("ROLLBACK").unwrap();
    store.claim(&claim("kept")).await.unwrap();
    assert_eq!(db.rows(), 1);
}

/// A backup is such a reader.
#[tokio::test]
async fn while_another_program_reads_or_writes_new_calls_fail_and_finished_ones_replay() {
    for lock in ["BEGIN IMMEDIATE", "BEGIN; SELECT count(*) FROM idem_records"] {
        let db = Db::new();
        ship(&db.engine(), "order").await.unwrap();
        let mut store = db.store();
        store.set_timeout(Duration::from_millis(300));
        let mut duplicate = claim("order");
        duplicate.identity = idem::Identity::from_text("orders.ship::order").unwrap();
        duplicate.fingerprint = store.read(&duplicate.identity).await.unwrap().record.unwrap().fingerprint.unwrap();
        let new = claim("new");

        let other = db.connect();
        other.execute_batch(lock).unwrap();
        let replies = tokio::join!(biased; store.claim(&new), store.claim(&new), store.claim(&duplicate));
        // The second try has seen the first one's write, which was then rolled back.
        for reply in [replies.0, replies.1] {
            assert!(matches!(&reply, Err(StoreError::Unavailable(cause)) if cause.to_string().contains("locked")));
        }
        assert!(matches!(replies.2, Ok(ClaimReply::Replay(_))), "{:?}", replies.2);
        other.execute_batch("ROLLBACK").unwrap();
        assert_eq!(db.rows(), 1);
        assert!(matches!(store.claim(&new).await, Ok(ClaimReply::Acquired(_))));
    }
}

#[tokio::test]
async fn a_commit_waits_for_a_short_read() {
    let db = Db::new();
    let engine = db.engine();
    let other = db.connect();
    other.execute_batch("BEGIN; SELECT count(*) FROM idem_records").unwrap();
    let read = async {
        while !db.dir.path().join("idem.db-journal").exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        other.execute_batch("ROLLBACK").unwrap();
    };
    assert!(tokio::join!(ship(&engine, "order"), read).0.unwrap().is_recorded());
}
