//! The store under more load than it can serve, and with locked keys.

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use idem::postgres::PostgresStore;
use idem::store::conformance::Intent;
use idem::store::protocol::{Amendment, Expected};
use idem::store::{Store, StoreErrorKind};
use idem::{Engine, Error, ErrorKind, Identity, Loss, OnOutage, Outcome, Policy};
use sqlx::Executor;
use sqlx::postgres::PgPoolOptions;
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

/// Applies `fault`, and sends a burst as `role` over a slow link, so that most of its claims are shed. Returns how many
/// of the 60 calls ran unprotected.
async fn unprotected_in_a_burst(db: &Db, role: &str, fault: &str) -> usize {
    db.run(fault).await;
    let proxy = Proxy::start(db.server.port()).expect("a proxy");
    proxy.delay(Direction::ToClient, Duration::from_millis(120));
    let url = url(proxy.port()).replace("postgres@", &format!("{role}@"));
    let builder = Engine::builder(PostgresStore::new(&pool(&url)));
    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let engine = builder.policy(policy).store_timeout(Duration::from_secs(3)).build().expect("an engine");
    let results = join_all((0..60).map(async |order| ship(&engine, &order.to_string()).await)).await;
    results.iter().flatten().filter(|outcome| !outcome.is_recorded()).count()
}

#[tokio::test]
async fn errors_of_a_misconfigured_server_show_that_it_is_not_down() {
    let Some(db) = Db::start(&[]).await else { return };
    assert_eq!(unprotected_in_a_burst(&db, "postgres", "DROP TABLE idem_records").await, 0);
}

#[tokio::test]
async fn a_missing_grant_is_no_outage_under_load() {
    let Some(db) = Db::start(&[]).await else { return };
    assert_eq!(unprotected_in_a_burst(&db, "app", "CREATE ROLE app LOGIN").await, 0);
}

#[tokio::test]
async fn a_read_only_server_is_down_under_load_too() {
    let Some(db) = Db::start(&[]).await else { return };
    let read_only = "ALTER DATABASE postgres SET default_transaction_read_only = on";
    assert_eq!(unprotected_in_a_burst(&db, "postgres", read_only).await, 60);
}

#[tokio::test]
async fn a_provider_key_is_read_without_looking_for_locks() {
    let Some(db) = Db::start(&["log_statement=all"]).await else { return };
    let engine = engine(&db.pool);
    let refund = engine.operation("payments.refund").key(&1);
    let request = async |_| Ok::<(), Error>(());
    refund
        .run(async |attempt| {
            attempt.with_stable_provider_key("refund", request, |_| idem::ProviderReply::Unknown).await
        })
        .await
        .unwrap();
    let lock_queries = || db.server.log().unwrap().matches("pg_locks").count();
    assert_eq!(lock_queries(), 0);
    engine.read(&Identity::from_text("payments.refund::1").unwrap()).await.unwrap();
    assert_eq!(lock_queries(), 1);
}

#[tokio::test]
async fn a_request_about_a_provider_key_waits_twice_as_long_as_a_claim_behind_running_calls() {
    // This server accepts connections and never replies.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let options = PgPoolOptions::new().max_connections(3).acquire_timeout(Duration::from_hours(1));
    let pool = options.connect_lazy(&url(silent.local_addr().unwrap().port())).unwrap();
    let mut store = PostgresStore::with_pool(pool).unwrap();
    store.set_timeout(Duration::from_secs(10));
    tokio::time::pause();
    // Two outcomes take every connection but the one for renewals.
    let running = Intent::new();
    let release = running.release(&running.claim(), None);
    let mut outcomes = Box::pin(join_all([store.release(&release), store.release(&release)]));
    assert!(outcomes.as_mut().now_or_never().is_none());

    for (name, seconds) in [("orders.ship", 4), ("idem.provider_key", 8)] {
        let mut intent = Intent::new();
        intent.identity = Identity::from_text(&format!("{name}::1")).unwrap();
        let began = tokio::time::Instant::now();
        assert_eq!(store.inspect(&intent.identity).await.unwrap_err().kind(), StoreErrorKind::Unavailable);
        assert_eq!(began.elapsed().as_secs(), seconds, "a read of {name}");
        let amend = intent.amend(Expected::Absent, Amendment::Forget);
        assert_eq!(store.amend(&amend).await.unwrap_err().kind(), StoreErrorKind::Unavailable);
        assert_eq!(began.elapsed().as_secs(), 2 * seconds, "a write of {name}");
    }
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
        let conflicts = async || {
            let duplicate = engine.operation("orders.ship").key("order").outside_tx();
            assert_eq!(duplicate.run(async |_| Ok::<u32, Error>(7)).await.unwrap_err().kind(), ErrorKind::InFlight);
        };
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
