//! Which requests share a statement, and that each gets its own reply.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::store::Store;
use idem::store::protocol::{Claim, ClaimReply, Grant, ReleaseReply, RenewReply};
use idem::{Engine, Error, ErrorKind};
use tokio::runtime::Builder;
use tokio::sync::Barrier;

use super::{
    Gate, acquire_all, claim, claim_all, claims, commits, complete, finish_all, granted, intent, logged_batches,
    replay_all, small_pool, start, store,
};
use crate::support::{Db, LIMIT, engine, ship_in};

/// Records every write in the table `writes`, in order.
async fn record_writes(db: &Db) {
    db.run(
        "CREATE TABLE writes (id serial, tx bigint, operation text, identity text);
         CREATE FUNCTION record_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             INSERT INTO writes (tx, operation, identity) VALUES (txid_current(), TG_OP, NEW.identity);
             RETURN NULL;
         END $$;
         CREATE TRIGGER record_write AFTER INSERT OR UPDATE ON idem_records
             FOR EACH ROW EXECUTE FUNCTION record_write()",
    )
    .await;
}

/// Returns how many transactions have writes that meet the aggregate `condition`.
async fn transactions(db: &Db, condition: &str) -> i64 {
    db.number(&format!("SELECT count(*) FROM (SELECT FROM writes GROUP BY tx HAVING {condition}) AS found")).await
}

fn logged_statements(db: &Db) -> usize {
    db.server.log().expect("a log").matches("LOG:  execute").count()
}

#[tokio::test]
async fn up_to_thirty_waiting_claims_share_a_commit() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    acquire_all(&store, &claims("order", 30)).await;
    assert_eq!(commits(&db, "order").await, 1);
    acquire_all(&store, &claims("refund", 61)).await;
    assert_eq!(commits(&db, "refund").await, 3);
}

#[tokio::test]
async fn nothing_is_batched_without_the_option_or_while_a_connection_is_free() {
    let Some(db) = start(&["log_statement=all"]).await else { return };
    let plain = PostgresStore::with_pool(small_pool(&db.server.url())).unwrap();
    finish_all(&plain, &claims("plain", 30), 0).await;
    acquire_all(&PostgresStore::new(&db.pool).group_commit(), &claims("idle", 6)).await;
    assert_eq!(commits(&db, "").await, 36);
    assert_eq!(logged_batches(&db), 0);
}

#[tokio::test]
async fn each_member_gets_the_reply_for_its_own_key() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let mut claims = claims("order", 30);
    claims.reverse();
    claims.swap(0, 17);
    finish_all(&store, &claims, 10).await;
    assert!(commits(&db, "order").await <= 3);
    replay_all(&store, &claims, 10).await;
}

#[tokio::test]
async fn duplicates_of_one_key_in_one_burst_run_once() {
    let Some(db) = start(&[]).await else { return };
    record_writes(&db).await;
    let engine = Engine::builder(store(&db.server.url())).store_timeout(LIMIT).build().unwrap();
    let runs: Vec<_> = (0..40).map(|_| Cell::new(0)).collect();
    let call = async |order: usize| {
        let body = async |_| {
            runs[order].set(runs[order].get() + 1);
            Ok::<usize, Error>(order)
        };
        match engine.operation("orders.ship").key(&order).run(body).await {
            Ok(result) => assert_eq!(result, order),
            Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
        }
    };
    join_all((0..40).flat_map(|order| [order; 5]).map(call)).await;
    assert_eq!(runs, vec![Cell::new(1); 40]);
    assert!(transactions(&db, "count(*) > 1").await > 0);
}

/// Two writes in one transaction would have the same version, which a stale swap could then match.
#[tokio::test]
async fn a_batch_writes_each_key_at_most_once() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let claims = claims("order", 5);
    let grants = acquire_all(&store, &claims).await;
    record_writes(&db).await;
    let renewals: Vec<_> =
        (0..40).map(|at| intent(&claims[at % 5]).renew(&claims[at % 5], grants[at % 5], false)).collect();
    for reply in join_all(renewals.iter().map(|renewal| store.renew(renewal))).await {
        assert_eq!(reply.unwrap(), RenewReply::Renewed);
    }
    assert!(transactions(&db, "count(*) > 1").await > 0);
    assert_eq!(transactions(&db, "count(*) > count(DISTINCT identity)").await, 0);
}

#[tokio::test]
async fn two_stores_lock_the_same_keys_in_the_same_order() {
    let Some(db) = start(&[]).await else { return };
    record_writes(&db).await;
    let stores = [store(&db.server.url()), store(&db.server.url())];
    for round in 0..5 {
        let ascending = claims(&round.to_string(), 30);
        let mut descending = claims(&round.to_string(), 30);
        descending.reverse();
        let (first, second) = tokio::join!(claim_all(&stores[0], &ascending), claim_all(&stores[1], &descending));
        let won = first.into_iter().chain(second).filter(|reply| matches!(reply, Ok(ClaimReply::Acquired(_))));
        assert_eq!(won.count(), 30);
    }
    // Alone, so that this batch certainly is the one that writes.
    let mut descending = claims("last", 30);
    descending.reverse();
    acquire_all(&stores[1], &descending).await;
    assert_eq!(transactions(&db, "array_agg(identity ORDER BY id) <> array_agg(identity ORDER BY identity)").await, 0);
}

#[tokio::test]
async fn releases_share_a_commit() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let claims = claims("order", 30);
    let grants = acquire_all(&store, &claims).await;
    let release = async |(claim, grant): (&Claim, Grant)| {
        let reply = store.release(&intent(claim).release(claim, Some(grant))).await;
        assert_eq!(reply.unwrap(), ReleaseReply::Released);
    };
    join_all(claims.iter().zip(grants).map(release)).await;
    assert!(commits(&db, "order").await < 30);
}

#[tokio::test]
async fn completions_do_not_share_with_claims() {
    let Some(db) = start(&[]).await else { return };
    let store = store(&db.server.url());
    let running = claims("running", 20);
    let grants = acquire_all(&store, &running).await;
    record_writes(&db).await;
    let completions = running.iter().zip(grants).map(|(claim, grant)| complete(&store, claim, grant, 0));
    let new = claims("new", 20);
    tokio::join!(acquire_all(&store, &new), join_all(completions));
    assert!(transactions(&db, "count(*) FILTER (WHERE operation = 'UPDATE') > 1").await > 0);
    assert_eq!(transactions(&db, "count(DISTINCT operation) > 1").await, 0);
}

/// Their statements are all sent from idem's own thread.
#[tokio::test]
async fn requests_of_current_thread_runtimes_share_a_commit() {
    let Some(db) = start(&[]).await else { return };
    let mut store = store(&db.server.url());
    store.set_timeout(3 * LIMIT);
    let gate = Gate::close(&db).await;
    let first = claim("first");
    let claims = claims("order", 30);
    let workers = async {
        // The first claim keeps the only connection until all the others are waiting.
        gate.arrival().await;
        let mut replies: Vec<_> = claims.iter().map(|claim| Box::pin(store.claim(claim))).collect();
        for reply in &mut replies {
            let worker = Builder::new_current_thread().build().unwrap();
            let entered = worker.enter();
            assert!(reply.now_or_never().is_none());
            drop(entered);
            worker.shutdown_background();
        }
        gate.open().await;
        join_all(replies).await
    };
    let (first, replies) = tokio::join!(store.claim(&first), workers);
    granted(first);
    assert_eq!(replies.into_iter().map(granted).count(), 30);
    assert_eq!(commits(&db, "order").await, 1);
}

/// A multi-thread runtime sends its own batches, so one that is blocked would otherwise stall the others.
#[tokio::test]
async fn requests_of_different_runtimes_do_not_share() {
    let Some(db) = start(&[]).await else { return };
    record_writes(&db).await;
    let store = Arc::new(store(&db.server.url()));
    let barrier = Arc::new(Barrier::new(2));
    let run = |prefix: &'static str| {
        let store = Arc::clone(&store);
        let barrier = Arc::clone(&barrier);
        tokio::task::spawn_blocking(move || {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            runtime.block_on(async {
                barrier.wait().await;
                let replies = claim_all(&store, &claims(prefix, 100)).await;
                // The other runtime may still use a connection that this one has opened.
                barrier.wait().await;
                replies
            })
        })
    };
    for replies in join_all([run("a"), run("b")]).await {
        assert_eq!(replies.unwrap().into_iter().map(granted).count(), 100);
    }
    assert!(transactions(&db, "count(*) > 1").await > 0);
    assert_eq!(transactions(&db, "count(DISTINCT split_part(identity, '-', 1)) > 1").await, 0);
}

#[tokio::test]
async fn a_batch_carries_about_32_kib_in_each_direction() {
    let Some(db) = start(&["log_statement=all", "log_parameter_max_length=0"]).await else { return };
    let store = store(&db.server.url());
    let claims = claims("order", 9);
    finish_all(&store, &claims, 10 << 10).await;
    let largest_batch = "SELECT count(*) FROM idem_records GROUP BY xmin::text ORDER BY 1 DESC LIMIT 1";
    assert_eq!(db.number(largest_batch).await, 3);

    let before = logged_statements(&db);
    replay_all(&store, &claims, 10 << 10).await;
    // The fourth result ends the batch, and the other five are then read alone.
    assert_eq!(logged_statements(&db) - before, 6);
}

#[tokio::test]
async fn large_results_are_stored_alone_and_end_a_batch_of_replays() {
    let Some(db) = start(&["log_statement=all", "log_parameter_max_length=0"]).await else { return };
    let store = store(&db.server.url());
    let claims = claims("order", 10);
    finish_all(&store, &claims, 300 << 10).await;
    assert_eq!(commits(&db, "order").await, 10);

    let before = (logged_statements(&db), logged_batches(&db));
    replay_all(&store, &claims, 300 << 10).await;
    // The batch returns one result, and the other nine are then read alone.
    assert_eq!((logged_statements(&db) - before.0, logged_batches(&db) - before.1), (10, 1));
}

#[tokio::test]
async fn a_key_that_a_transaction_holds_delays_no_other_member() {
    let Some(db) = start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    ship_in(&engine(&db.pool), &mut tx, "held").await.unwrap();
    let mut claims = claims("order", 20);
    claims[7].identity = idem::Identity::from_text("orders.ship::held").unwrap();

    let mut replies = claim_all(&store(&db.server.url()), &claims).await;
    assert!(matches!(replies.remove(7), Ok(ClaimReply::InFlight { .. })));
    assert_eq!(replies.into_iter().map(granted).count(), 19);
    assert_eq!(commits(&db, "order").await, 1);
}

#[tokio::test]
async fn an_open_batch_locks_only_the_keys_that_it_writes() {
    let Some(db) = start(&[]).await else { return };
    db.run("INSERT INTO idem_records VALUES ('orders.ship::expired', '', now())").await;
    let gate = Gate::close(&db).await;
    let store = store(&db.server.url());
    let mut claims = claims("order", 28);
    for key in ["expired", "new"] {
        let mut claim = claim(key);
        claim.identity = idem::Identity::from_text(&format!("orders.ship::{key}")).unwrap();
        claims.push(claim);
    }
    let transaction = async {
        let batch = gate.arrival().await;
        let locks = format!("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted AND pid = {batch}");
        assert_eq!(db.number(&locks).await, 2 * 29 + 1, "two for each new key, and one tag");
        let engine = engine(&db.pool);
        let mut tx = db.pool.begin().await.unwrap();
        assert_eq!(ship_in(&engine, &mut tx, "new").await.unwrap_err().kind(), ErrorKind::InFlight);
        assert!(!ship_in(&engine, &mut tx, "expired").await.unwrap().is_replayed());
        tx.rollback().await.unwrap();
        gate.open().await;
    };
    tokio::join!(acquire_all(&store, &claims), transaction);
}
