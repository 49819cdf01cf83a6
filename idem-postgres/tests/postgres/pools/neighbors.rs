//! Calls on a pool beside the caller's transactions, `PostgresStore` and migrations.

use std::future::pending;

use idem::call::Call;
use idem::{Engine, Error, ErrorKind, Fallback, MemoryStore, OnConflict, Outcome, Policy};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Executor, PgPool};
use test_support::Proxy;
use tokio::sync::Notify;

use crate::support::{Db, LIMIT, engine, eventually, url};

#[derive(Debug, Clone, Copy)]
enum Form {
    Pool,
    Transaction,
    Store,
}

impl Form {
    const ALL: [Self; 3] = [Self::Pool, Self::Transaction, Self::Store];

    async fn run(self, call: Call, pool: &PgPool, body: impl Future<Output = u8>) -> Result<Outcome<u8>, Error> {
        match self {
            Self::Pool => call.run_on(pool, async |_, _| Ok(body.await.into())).await,
            Self::Store => call.run(async |_| Ok(body.await.into())).await,
            Self::Transaction => {
                let mut tx = pool.begin().await.expect("a transaction");
                let outcome = call.run_in(&mut tx, async |_, _| Ok(body.await.into())).await;
                tx.commit().await.expect("it commits");
                outcome
            }
        }
    }
}

#[tokio::test]
async fn both_forms_and_the_store_exclude_and_replay_each_other() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = engine(&db.pool);
    for (first, second) in Form::ALL.into_iter().flat_map(|first| Form::ALL.map(|second| (first, second))) {
        let order = format!("{first:?}, then {second:?}");
        let duplicate = async || second.run(engine.operation("pay").key(&order), &db.pool, async { 2 }).await;
        let started = Notify::new();
        let may_finish = Notify::new();
        let running = first.run(engine.operation("pay").key(&order), &db.pool, async {
            started.notify_one();
            may_finish.notified().await;
            1
        });
        let meanwhile = async {
            started.notified().await;
            assert_eq!(duplicate().await.unwrap_err().kind(), ErrorKind::InFlight, "{order}");
            may_finish.notify_one();
        };
        Box::pin(async { tokio::join!(running, meanwhile) }).await.0.unwrap();
        let replay = Box::pin(duplicate()).await.unwrap();
        assert_eq!((*replay, replay.is_replayed()), (1, true), "{order}");
    }
}

#[tokio::test]
async fn a_renamed_call_replays_the_result_of_its_old_name() {
    let Some(db) = Db::start(&[]).await else { return };
    let renamed = Engine::transactions_only().fallback(Fallback::new().renamed("charge", "pay")).build().unwrap();
    let old = Engine::transactions_only().build().unwrap();
    Form::Pool.run(old.operation("charge").key("old"), &db.pool, async { 1 }).await.unwrap();
    for (order, value, stored) in [("old", 2, 1), ("new", 3, 3), ("new", 4, 3)] {
        let outcome = Form::Pool.run(renamed.operation("pay").key(order), &db.pool, async { value }).await;
        assert_eq!(*outcome.unwrap(), stored);
    }
}

#[tokio::test]
async fn a_call_that_waits_for_a_duplicate_in_the_old_store_holds_no_connection() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let pool = PgPoolOptions::new().max_connections(1).acquire_timeout(LIMIT).connect_lazy(&url(proxy.port())).unwrap();
    let engine = Engine::builder(MemoryStore::new()).fallback(Fallback::new().before_tx()).build().unwrap();
    let started = Notify::new();
    let old_call = Form::Store.run(engine.operation("pay").key("order"), &pool, async {
        started.notify_one();
        pending().await
    });
    let duplicate = async {
        started.notified().await;
        let waits = Policy::inherit().on_conflict(OnConflict::Wait(LIMIT * 3));
        Form::Pool.run(engine.operation("pay").policy(waits).key("order"), &pool, async { 2 }).await
    };
    let meanwhile = async {
        eventually("the duplicate has polled", async || proxy.round_trips() > 8).await;
        pool.execute("SELECT").await.expect("the only connection is free");
    };
    tokio::select! {
        outcome = Box::pin(old_call) => panic!("{outcome:?}"),
        outcome = Box::pin(duplicate) => panic!("{outcome:?}"),
        () = meanwhile => {}
    }
}
