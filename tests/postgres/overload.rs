//! The store under more load than it can serve, and with locked keys.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::store::StoreErrorKind;
use idem::{Engine, Error, ErrorKind, Loss, OnOutage, Outcome, Policy};
use sqlx::Executor;
use test_support::{Direction, Proxy};

use crate::support::{Db, engine, eventually, pool, ship, ship_in, url};

const LEASE: Duration = Duration::from_secs(3);

/// Applies `load` for two leases while a body runs, and asserts that the body keeps its lease.
pub(crate) async fn keeps_its_lease(engine: &Engine, load: impl Future) {
    eventually("the store is connected", async || ship(engine, "first").await.is_ok()).await;
    let call = engine.operation("reports.build").policy(Policy::new().lease(LEASE).cancel_on(Loss::Expired)).key("k");
    let body = async |_| {
        assert!(tokio::time::timeout(2 * LEASE, load).await.is_err(), "the load ended early");
        Ok::<Outcome<()>, Error>(().into())
    };
    assert!(call.run(body).await.expect("the lease is renewed").is_recorded());
}

#[tokio::test]
async fn overload_delays_claims_and_no_live_body_loses_its_lease() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    proxy.delay(Direction::ToClient, Duration::from_millis(20));
    let engine = Engine::new(PostgresStore::new(&pool(&url(proxy.port()))));
    let succeeded = Cell::new(0);
    let shed = Cell::new(0);
    let callers = (0..400).map(|_| async {
        loop {
            match ship(&engine, &rand::random::<u64>().to_string()).await.map_err(|error| error.kind()) {
                Ok(outcome) => {
                    assert!(outcome.is_recorded());
                    succeeded.set(succeeded.get() + 1);
                }
                Err(ErrorKind::Store(StoreErrorKind::Unavailable)) => shed.set(shed.get() + 1),
                Err(kind) => assert_eq!(kind, ErrorKind::Store(StoreErrorKind::Ambiguous)),
            }
        }
    });
    keeps_its_lease(&engine, join_all(callers)).await;
    assert!(succeeded.get() > shed.get(), "{succeeded:?} succeeded and {shed:?} were shed");
}

#[tokio::test]
async fn a_burst_of_refunds_blocks_no_key() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::new(PostgresStore::new(&db.pool));
    eventually("the store is connected", async || ship(&engine, "first").await.is_ok()).await;
    let started = Cell::new(0);
    let sent = Cell::new(0);
    let refund = |number: u32| {
        engine.operation("payments.refund").key(&number).at_most_once().run(async |attempt| {
            started.set(started.get() + 1);
            let request = async |_| {
                sent.set(sent.get() + 1);
                Ok::<(), Error>(())
            };
            attempt.with_provider_key("refund", request, |_| false).await
        })
    };
    // On a busy machine a claim may fail, which blocks nothing.
    join_all((0..500).map(refund)).await;
    assert_eq!(sent.get(), started.get());
    assert!(sent.get() > 250, "{sent:?}");
}

#[tokio::test]
async fn a_stall_shorter_than_the_store_timeout_repeats_no_call() {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let Some(db) = Db::start(&[]).await else { return };
    ship(&engine(&db.pool), "order").await.unwrap();
    let proxy = Proxy::start(db.server.port()).unwrap();
    let builder = Engine::builder(PostgresStore::new(&pool(&url(proxy.port())))).store_timeout(TIMEOUT);
    let engine = builder.policy(Policy::new().on_outage(OnOutage::RunUnprotected)).build().unwrap();
    let replays = async || {
        let outcomes = join_all((0..30).map(|_| ship(&engine, "order"))).await;
        outcomes.into_iter().flatten().filter(Outcome::is_replayed).count()
    };
    eventually("the store is connected", async || replays().await == 30).await;

    // The store sheds the claims that have no connection after a third of the timeout.
    proxy.hold(Direction::ToServer, true);
    let stall = async {
        tokio::time::sleep(TIMEOUT * 3 / 8).await;
        proxy.hold(Direction::ToServer, false);
    };
    assert_eq!(tokio::join!(replays(), stall).0, 30);
}

#[tokio::test]
async fn a_locked_row_does_not_exhaust_the_connections() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::new(PostgresStore::new(&db.pool));
    let mut tx = db.pool.begin().await.unwrap();
    tx.execute("INSERT INTO idem_records VALUES ('orders.ship::locked', '', now())").await.unwrap();
    let callers = (0..16).map(|_| async { while ship(&engine, "locked").await.is_err() {} });
    keeps_its_lease(&engine, join_all(callers)).await;
}

#[tokio::test]
async fn a_store_call_sees_an_open_transaction_on_either_schema() {
    let Some(db) = Db::start(&[]).await else { return };
    for _ in 0..2 {
        let engine = engine(&db.pool);
        let conflicts = async || assert_eq!(ship(&engine, "order").await.unwrap_err().kind(), ErrorKind::InFlight);
        let mut tx = db.pool.begin().await.unwrap();
        let call = engine.operation("orders.ship").key("order").run_in(&mut tx, async |_, _| {
            conflicts().await;
            Ok::<u32, Error>(8)
        });
        call.await.unwrap();
        conflicts().await;
        tx.commit().await.unwrap();

        // A transaction that only replays does not hide the result.
        let mut tx = db.pool.begin().await.unwrap();
        assert!(ship_in(&engine, &mut tx, "order").await.unwrap().is_replayed());
        assert_eq!(*ship(&engine, "order").await.unwrap(), 8);
        tx.rollback().await.unwrap();
        db.use_first_schema().await;
    }
}
