//! The fallback lookup between real servers.

use std::time::Duration;

use idem::call::Call;
use idem::postgres::PostgresStore;
use idem::store::protocol::{InspectReply, Status};
use idem::{Attempt, Engine, Error, Fallback, OnCrash, Policy};

use crate::support::{BoxError, Db, LIMIT, engine, eventually, set_isolation, ship_in};

fn with(db: &Db, fallback: Fallback) -> Engine {
    let builder = Engine::builder(PostgresStore::new(&db.pool));
    builder.store_timeout(LIMIT).fallback(fallback).build().expect("valid settings")
}

fn call(engine: &Engine, order: &str) -> Call {
    engine.operation("orders.ship").key(order)
}

/// Drops a call in its body, and waits until its lease has expired.
async fn crash(engine: &Engine, name: &'static str, order: &str) -> Attempt {
    let (started, attempt) = tokio::sync::oneshot::channel();
    let body = async |attempt: Attempt| {
        let _ = started.send(attempt);
        std::future::pending::<Result<u32, Error>>().await
    };
    let operation = engine.operation(name).policy(Policy::new().lease(Duration::from_secs(2)));
    let attempt = tokio::select! {
        output = operation.key(order).run(body) => panic!("{output:?}"),
        Ok(attempt) = attempt => attempt,
    };
    eventually("the lease expires", async || is_crashed(engine, &attempt).await).await;
    attempt
}

async fn is_crashed(engine: &Engine, attempt: &Attempt) -> bool {
    matches!(engine.inspect(attempt.identity()).await, Ok(InspectReply::Known(known)) if known.status == Status::Crashed)
}

#[tokio::test]
async fn a_failed_call_keeps_the_crash_recorded_under_its_old_name() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = with(&db, Fallback::new().renamed("ship", "orders.ship"));
    let crashed = crash(&engine, "ship", "order").await;
    let mut tx = db.pool.begin().await.unwrap();
    call(&engine, "order").run_in(&mut tx, async |_, _| Err::<u32, BoxError>("declined".into())).await.unwrap_err();
    tx.commit().await.unwrap();
    assert!(is_crashed(&engine, &crashed).await);

    for on_crash in [OnCrash::Rerun, OnCrash::Refuse] {
        let mut tx = db.pool.begin().await.unwrap();
        let call = engine.operation("orders.ship").policy(Policy::new().on_crash(on_crash)).key("order");
        assert_eq!(call.run_in(&mut tx, async |_, attempt| Ok::<_, Error>(attempt.is_takeover())).await, Ok(true));
        tx.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_duplicate_in_the_same_transaction_does_not_conflict_with_its_own_lookup() {
    let Some(db) = Db::start(&[]).await else { return };
    call(&engine(&db.pool), "order").run(async |_| Err::<u32, BoxError>("declined".into())).await.unwrap_err();
    let engine = with(&db, Fallback::new().before_tx());
    let mut tx = db.pool.begin().await.unwrap();
    for is_replayed in [false, true] {
        assert_eq!(ship_in(&engine, &mut tx, "order").await.unwrap().is_replayed(), is_replayed);
    }
}

#[tokio::test]
async fn a_snapshot_does_not_hide_a_result_under_the_other_name() {
    let Some(db) = Db::start(&[]).await else { return };
    let renamed = || Fallback::new().renamed("ship", "orders.ship");
    let overlapping = with(&db, renamed().overlap());
    let switched = with(&db, renamed());
    let begin = async || {
        let mut tx = db.pool.begin().await.unwrap();
        set_isolation(&mut tx, "REPEATABLE READ").await;
        sqlx::query("SELECT 1").execute(&mut *tx).await.unwrap();
        tx
    };
    for (order, first, second) in [("a", &overlapping, &switched), ("b", &switched, &overlapping)] {
        let mut winner = begin().await;
        let mut stale = begin().await;
        assert!(!ship_in(first, &mut winner, order).await.unwrap().is_replayed());
        assert_eq!(ship_in(second, &mut stale, order).await.unwrap_err().kind(), idem::ErrorKind::InFlight);
        winner.commit().await.unwrap();
        assert!(ship_in(second, &mut stale, order).await.unwrap_err().is_retryable());
        assert!(ship_in(second, &mut *begin().await, order).await.unwrap().is_replayed());
    }
    assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 2);
}

mod from_redis {
    use idem::call::Errors;
    use idem::store::protocol::ResolveReply;
    use idem::{Engine, Error, ErrorKind, Fallback, RedisStore};
    use test_support::RedisServer;

    use super::{call, crash, with};
    use crate::support::{Db, LIMIT, ship, ship_in};

    /// Returns a server, an engine on it, and an engine that moves from it to Postgres.
    fn moving(db: &Db) -> (RedisServer, Engine, Engine) {
        let redis = RedisServer::start().expect("a private server");
        let store = || RedisStore::from_url(&redis.url()).expect("a valid URL");
        let old = Engine::builder(store()).store_timeout(LIMIT).build().expect("valid settings");
        let new = with(db, Fallback::new().store(store()));
        (redis, old, new)
    }

    #[tokio::test]
    async fn a_committed_result_outranks_the_old_record() {
        let Some(db) = Db::start(&[]).await else { return };
        let (_redis, old, new) = moving(&db);
        let crashed = crash(&old, "orders.ship", "order").await;
        let mut tx = db.pool.begin().await.unwrap();
        assert_eq!(*ship_in(&new, &mut tx, "order").await.unwrap(), 8);
        tx.commit().await.unwrap();

        let Ok(super::InspectReply::Known(listed)) = old.inspect(crashed.identity()).await else { panic!("no record") };
        assert_eq!(old.resolve(crashed.identity(), listed.fence).completed(&1).await, Ok(ResolveReply::Resolved));
        let mut tx = db.pool.begin().await.unwrap();
        assert_eq!(*ship_in(&new, &mut tx, "order").await.unwrap(), 8);
    }

    #[tokio::test]
    async fn concurrent_retries_of_an_old_record_run_once() {
        let Some(db) = Db::start(&[]).await else { return };
        let (_redis, old, new) = moving(&db);
        for in_tx in [false, true] {
            let orders = ["crashed", "released", "rejected", "new"].map(|state| format!("{state}-{in_tx}"));
            crash(&old, "orders.ship", &orders[0]).await;
            for (order, errors) in [(&orders[1], Errors::new()), (&orders[2], Errors::new().reject(|_| true))] {
                call(&old, order).errors(errors).run(async |_| Err::<u32, Option<Error>>(None)).await.unwrap_err();
            }
            for order in &orders {
                let runs = async || loop {
                    let mut tx = db.pool.begin().await.unwrap();
                    let outcome = if in_tx { ship_in(&new, &mut tx, order).await } else { ship(&new, order).await };
                    tx.commit().await.unwrap();
                    match outcome {
                        Ok(outcome) => break u32::from(!outcome.is_replayed()),
                        Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
                    }
                };
                let counts: [u32; 4] = tokio::join!(runs(), runs(), runs(), runs()).into();
                assert_eq!(counts.iter().sum::<u32>(), 1, "{order}");
            }
        }
    }
}
