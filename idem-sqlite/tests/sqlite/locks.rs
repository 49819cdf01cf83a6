//! Shared commits, cancellation, and the locks of other programs.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::poll;
use idem::store::protocol::{Claim, ClaimReply, Release, ReleaseReply};
use idem::store::{Store, StoreError};
use idem::{Engine, Identity};
use tokio::time::timeout;

use crate::support::{Db, LIMIT, claim, ship};

/// Returns the change counter in the file's header.
fn commits(db: &Db) -> u32 {
    u32::from_be_bytes(db.bytes()[24..28].try_into().unwrap())
}

/// Stores a result, and returns the claim of a duplicate.
async fn finish(db: &Db) -> Claim {
    let engine = db.engine();
    ship(&engine, "order").await.unwrap();
    let mut duplicate = claim("order");
    duplicate.identity = Identity::from_text("orders.ship::order").unwrap();
    duplicate.fingerprint = engine.read(&duplicate.identity).await.unwrap().record.unwrap().fingerprint.unwrap();
    duplicate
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
async fn claims_share_a_short_commit_although_large_results_have_expired() {
    let db = Db::new();
    let mut store = db.store();
    store.set_timeout(LIMIT);
    let other = db.connect();
    for id in 0..10 {
        other.execute("INSERT INTO idem_records VALUES (?1, ?1, 0, zeroblob(1000000))", [id]).unwrap();
    }
    let before = commits(&db);
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let claims: Vec<_> = (0..64).map(|key| claim(&key.to_string())).collect();
    let mut replies = pin!(tokio::task::unconstrained(join_all(claims.iter().map(|claim| store.claim(claim)))));
    assert!(poll!(&mut replies).is_pending());
    other.execute_batch("ROLLBACK").unwrap();

    assert!(replies.await.iter().all(Result::is_ok));
    assert_eq!(commits(&db) - before, 1);
    assert_eq!(db.rows(), 64 + 8);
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

/// Behind a reader, the claim has already run once, in a transaction that could not commit.
#[tokio::test]
async fn a_waiting_claim_is_not_written_after_its_withdrawal() {
    for lock in ["BEGIN IMMEDIATE", "BEGIN; SELECT count(*) FROM idem_records"] {
        let db = Db::new();
        let mut store = db.store();
        store.set_timeout(LIMIT);
        let other = db.connect();
        other.execute_batch(lock).unwrap();
        let withdrawn = claim("withdrawn");
        let mut waiting = Box::pin(store.claim(&withdrawn));
        assert!(poll!(&mut waiting).is_pending());
        // This is behind the claim in the queue, so its reply shows that the claim has been tried.
        store.read(&withdrawn.identity).await.unwrap();
        drop(waiting);

        assert_eq!(store.release(&Release::unused(&withdrawn)).await.unwrap(), ReleaseReply::Unchanged);
        other.execute_batch("ROLLBACK").unwrap();
        store.claim(&claim("kept")).await.unwrap();
        assert_eq!(db.rows(), 1);
    }
}

/// A backup is such a reader.
#[tokio::test]
async fn while_another_program_reads_or_writes_new_calls_fail_and_finished_ones_replay() {
    for lock in ["BEGIN IMMEDIATE", "BEGIN; SELECT count(*) FROM idem_records"] {
        let db = Db::new();
        let duplicate = finish(&db).await;
        let mut store = db.store();
        store.set_timeout(Duration::from_millis(300));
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

/// The writes here would wait for longer than the test's limit, so a replay that waited with them would fail it.
#[tokio::test]
async fn writes_that_wait_for_another_program_hold_up_no_replay_of_any_store() {
    for lock in ["BEGIN IMMEDIATE", "BEGIN; SELECT count(*) FROM idem_records"] {
        let db = Db::new();
        let mut stores = [(); 3].map(|()| db.store());
        for store in &mut stores {
            store.set_timeout(10 * LIMIT);
        }
        let duplicate = finish(&db).await;
        let other = db.connect();
        other.execute_batch(lock).unwrap();

        // The third store has no writes, as the CLI usually has none.
        let claims: Vec<_> = (0..200).map(|key| claim(&key.to_string())).collect();
        let writes = join_all(claims.iter().zip(stores[..2].iter().cycle()).map(|(claim, store)| store.claim(claim)));
        let replays = async {
            for store in stores.iter().cycle().take(9) {
                assert!(matches!(store.claim(&duplicate).await, Ok(ClaimReply::Replay(_))));
            }
            other.execute_batch("ROLLBACK").unwrap();
        };
        let (replies, ()) = timeout(LIMIT, join(writes, replays)).await.unwrap();
        assert!(replies.iter().all(|reply| matches!(reply, Ok(ClaimReply::Acquired(_)))), "{replies:?}");
    }
}

#[tokio::test]
async fn the_checks_at_startup_outwait_the_store_timeout() {
    let db = Db::new();
    let engine = Engine::builder(db.store()).store_timeout(Duration::from_millis(100)).build().unwrap();
    let backup = db.connect();
    backup.execute_batch("BEGIN; SELECT count(*) FROM idem_records").unwrap();
    let end_backup = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        backup.execute_batch("ROLLBACK").unwrap();
    };
    let (ready, preflight, ()) = tokio::join!(engine.ready(), engine.preflight(), end_backup);
    ready.unwrap();
    preflight.unwrap();
    assert_eq!(db.rows(), 0);
}
