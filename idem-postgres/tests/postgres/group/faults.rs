//! What an error, a lost connection or a cancellation does to the other members of a batch.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::poll;
use idem::postgres::{PostgresError, SCHEMA};
use idem::store::protocol::ClaimReply;
use idem::store::{Store, StoreError};
use sqlx::Executor;
use test_support::{Direction, Proxy};
use tokio::time::{sleep, timeout};

use super::{
    Gate, acquire_all, claim, claim_all, claims, commits, finish_all, granted, replay_all, small_pool, start, store,
};
use crate::standby::{WAITING, require_standby};
use crate::support::{Db, eventually, url};

const ROWS: &str = "SELECT count(*) FROM idem_records WHERE identity ~ '::order'";

#[track_caller]
fn assert_all_ambiguous(replies: &[Result<ClaimReply, StoreError>]) {
    assert!(replies.iter().all(|reply| matches!(reply, Err(StoreError::Ambiguous(_)))), "{replies:?}");
}

#[tokio::test]
async fn a_locked_row_fails_no_other_member() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let mut tx = db.pool.begin().await.unwrap();
    tx.execute("INSERT INTO idem_records VALUES ('conformance::order-010', '', now())").await.unwrap();
    let mut others = claims("order", 20);
    let locked = others.remove(10);
    let neighbors = async {
        acquire_all(&store, &others).await;
        tx.rollback().await.unwrap();
    };
    let (reply, ()) = tokio::join!(biased; store.claim(&locked), neighbors);
    granted(reply);
    assert!(db.server.log().unwrap().contains("WITH RECURSIVE"), "the server has logged no failed batch");
}

#[tokio::test]
async fn a_key_that_the_database_cannot_represent_fails_no_other_member() {
    let Some(db) = start(&[]).await else { return };
    db.run("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0").await;
    let url = format!("postgres://postgres@127.0.0.1:{}/latin", db.server.port());
    small_pool(&url).execute(SCHEMA).await.unwrap();
    let mut claims = claims("order", 20);
    claims[5] = claim("order-005-€");
    let mut replies = claim_all(&store(&url), &claims).await;
    assert!(matches!(replies.remove(5), Err(StoreError::Config(_))));
    assert_eq!(replies.into_iter().map(granted).count(), 19);
}

#[tokio::test]
async fn a_slow_batch_stops_early_and_the_other_members_follow_alone() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.06); RETURN NEW; END $$;
         CREATE TRIGGER slow BEFORE INSERT ON idem_records FOR EACH ROW EXECUTE FUNCTION slow()",
    )
    .await;
    acquire_all(&store(&db.server.url()), &claims("order", 6)).await;
    assert_eq!(commits(&db, "order").await, 6);
}

#[tokio::test]
async fn a_read_only_server_gives_each_member_its_error() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&format!("{}?options[default_transaction_read_only]=on", db.server.url()));
    for reply in claim_all(&store, &claims("order", 4)).await {
        let error = reply.unwrap_err();
        assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("25006"), "{error:?}");
    }
}

#[tokio::test]
async fn a_lost_reply_is_ambiguous_for_every_member() {
    let Some(db) = start(&[]).await else { return };
    let gate = Gate::close(&db).await;
    let proxy = Proxy::start(db.server.port()).unwrap();
    let store = store(&url(proxy.port()));
    let claims = claims("order", 10);
    let lose_reply = async {
        gate.arrival().await;
        proxy.black_hole(Direction::ToClient, true);
        gate.open().await;
        eventually("the batch has committed", async || db.number(ROWS).await > 0).await;
        proxy.cut();
        proxy.black_hole(Direction::ToClient, false);
    };
    let (replies, ()) = tokio::join!(claim_all(&store, &claims), lose_reply);
    assert_all_ambiguous(&replies);
    // The engine retries with the same tokens.
    acquire_all(&store, &claims).await;
}

#[tokio::test]
async fn a_terminated_backend_is_ambiguous_for_every_member() {
    let Some(db) = start(&[]).await else { return };
    let gate = Gate::close(&db).await;
    let store = store(&db.server.url());
    let claims = claims("order", 10);
    let terminate = async { db.run(&format!("SELECT pg_terminate_backend({})", gate.arrival().await)).await };
    let (replies, ()) = tokio::join!(claim_all(&store, &claims), terminate);
    assert_all_ambiguous(&replies);
}

/// The engine does not withdraw a claim that was shed, so one that is written would block its key.
#[tokio::test]
async fn only_claims_that_no_batch_has_taken_are_shed() {
    let Some(db) = start(&[]).await else { return };
    let gate = Gate::close(&db).await;
    let mut store = store(&db.server.url());
    store.set_timeout(Duration::from_secs(6));
    store.ready().await.unwrap();
    let claims = claims("order", 35);
    let shed = async {
        let replies = claim_all(&store, &claims[30..]).await;
        assert!(replies.iter().all(|reply| format!("{reply:?}").contains("Unavailable(Busy")), "{replies:?}");
        gate.open().await;
    };
    tokio::join!(biased; acquire_all(&store, &claims[..30]), shed);
    assert_eq!(db.number(ROWS).await, 30);
}

#[tokio::test]
async fn a_request_that_is_cancelled_while_it_waits_is_not_sent() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let claims = claims("order", 10);
    let mut kept = pin!(acquire_all(&store, &claims[..5]));
    assert!(poll!(&mut kept).is_pending());
    assert!(poll!(Box::pin(claim_all(&store, &claims[5..]))).is_pending());
    kept.await;
    assert_eq!(db.number(ROWS).await, 5);
}

#[tokio::test]
async fn a_cancelled_leader_abandons_no_other_member() {
    let Some(db) = start(&[]).await else { return };
    let gate = Gate::close(&db).await;
    let mut store = store(&db.server.url());
    store.set_timeout(Duration::from_secs(3));
    store.ready().await.unwrap();
    let claims = claims("order", 10);
    let leader = async {
        tokio::select! {
            biased;
            reply = store.claim(&claims[0]) => panic!("the gate let {reply:?} through"),
            _ = gate.arrival() => {}
        }
        // After its timeout, the store abandons a statement that nobody waits for.
        sleep(Duration::from_millis(3300)).await;
        gate.open().await;
    };
    tokio::join!(biased; leader, acquire_all(&store, &claims[1..]));
    assert_eq!(commits(&db, "order").await, 1);
}

#[tokio::test]
async fn a_batch_that_waits_for_an_absent_standby_counts_as_one_stalled_commit() {
    let Some(db) = start(&[]).await else { return };
    let stored = claims("stored", 20);
    finish_all(&store(&db.server.url()), &stored, 0).await;
    let mut store = store(&db.server.url());
    store.set_timeout(Duration::from_secs(1));
    require_standby(&db, "away").await;

    let mut round = 0;
    let mut is_stalled = async || {
        round += 1;
        let replies = timeout(Duration::from_millis(500), claim_all(&store, &claims(&round.to_string(), 10))).await;
        replies.is_ok_and(|replies| replies.iter().all(|reply| format!("{reply:?}").contains("Stalled")))
    };
    eventually("every member learns that writes have stalled", &mut is_stalled).await;
    let waiting = db.number(WAITING).await;
    assert!((4..=6).contains(&waiting), "{waiting} backends wait for the standby");

    // On a busy machine, a claim can be shed.
    let replays = async |claim| {
        let is_replayed = async || matches!(store.claim(claim).await, Ok(ClaimReply::Replay(_)));
        eventually("a stored result is replayed", is_replayed).await;
    };
    join_all(stored.iter().map(replays)).await;
    require_standby(&db, "").await;
    eventually("writes resume", async || store.claim(&claim("resumed")).await.is_ok()).await;
    replay_all(&super::store(&db.server.url()), &stored, 0).await;
}
