//! Drivers outside the default build: `cargo test -p orm-tests --features drivers`.

#[path = "../../../postgres/driver_suite.rs"]
mod driver_suite;
#[cfg(not(old_clients))]
mod outbox;
#[path = "../../../postgres/pools/on_sqlx.rs"]
mod pools;
mod sea;

use idem::postgres::{PostgresError, PostgresStore, SCHEMA};
use idem::{Engine, Error, ErrorKind, Outcome, idempotent};
use sea_orm::{
    ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, Statement, TransactionTrait,
};
use sqlx::{Connection, PgConnection, PgPool};
use test_support::postgres::{PgBouncer, Postgres};
use test_support::{Direction, Proxy, cancel_after};

use driver_suite::{atomicity_test, round_trips_test, waiting_test};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const INSERT: &str = "INSERT INTO payments (order_id, cents) VALUES ($1, 1)";

async fn connect_sqlx(url: &str) -> PgConnection {
    PgConnection::connect(url).await.expect("a connection")
}

#[idempotent(name = "book.sqlx", key = order, tx = tx, skip(fails))]
async fn book_sqlx(tx: &mut PgConnection, order: &str, fails: bool) -> Result<(), BoxError> {
    sqlx::query(INSERT).bind(order).execute(tx).await?;
    if fails { Err("declined".into()) } else { Ok(()) }
}

/// With one connection, a redelivery cannot overtake the end of the previous transaction.
async fn connect_sea(url: &str) -> DatabaseConnection {
    let mut options = sea_orm::ConnectOptions::new(url);
    options.max_connections(1);
    Database::connect(options).await.expect("a connection")
}

#[idempotent(name = "book.sea", key = order, tx = tx, skip(fails))]
async fn book_sea(tx: &DatabaseTransaction, order: &str, fails: bool) -> Result<(), BoxError> {
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, INSERT, [order.into()])).await?;
    if fails { Err("declined".into()) } else { Ok(()) }
}

atomicity_test!(sqlx_09_pays_once_wherever_a_call_is_cancelled, connect_sqlx, begin, book_sqlx);
atomicity_test!(sea_orm_pays_once_wherever_a_call_is_cancelled, connect_sea, begin, book_sea);
waiting_test!(sqlx_09_waits_for_a_duplicate, connect_sqlx, begin, |tx| &mut tx);
waiting_test!(sea_orm_waits_for_a_duplicate, connect_sea, begin, |tx| &mut &tx);
round_trips_test!(sqlx_09_takes_four_round_trips_or_one, connect_sqlx, begin, book_sqlx, |tx| &mut tx);

#[tokio::test]
async fn sqlx_09_rolls_back_a_cancelled_begin() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql("CREATE TABLE notes ()").unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    let mut connection = connect_sqlx(&format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port())).await;
    proxy.hold(Direction::ToClient, true);
    assert!(cancel_after(1, connection.begin()).await.is_none());
    proxy.hold(Direction::ToClient, false);
    sqlx::query("INSERT INTO notes DEFAULT VALUES").execute(&mut connection).await.unwrap();
    assert_eq!(server.psql("SELECT count(*) FROM notes").unwrap(), "1");
}

#[tokio::test]
async fn an_adapter_reports_the_sqlstate() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let tx = connect_sea(&server.url()).await.begin().await.unwrap();
    let call = Engine::in_memory().operation("n").key("k");
    let error = call.run_in(&mut &tx, async |_, _| Ok::<_, Error>(())).await.unwrap_err();
    assert_eq!((error.kind(), PostgresError::find(&error).unwrap().sqlstate()), (ErrorKind::Config, Some("42883")));
}

#[tokio::test]
async fn group_commit_runs_on_a_pool_of_sqlx_09() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(SCHEMA).unwrap();
    let store = PostgresStore::with_pool(PgPool::connect_lazy(&server.url()).unwrap()).unwrap().group_commit();
    let engine = Engine::builder(store).store_timeout(std::time::Duration::from_secs(20)).build().unwrap();
    let call = |order: u8| engine.operation("n").key(&order).run(async move |_| Ok::<u8, Error>(order));
    let calls: tokio::task::JoinSet<_> = (0..60).map(call).collect();
    assert_eq!(calls.join_all().await.into_iter().flatten().count(), 60);
    assert_eq!(server.psql("SELECT count(DISTINCT xmin::text) < count(*) FROM idem_records").unwrap(), "t");
}

#[tokio::test]
async fn the_store_runs_on_a_pool_of_sqlx_09() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(SCHEMA).unwrap();
    let bouncer = PgBouncer::start_or_skip(&server);
    let pooled = bouncer
        .iter()
        .map(|bouncer| format!("postgres://postgres@127.0.0.1:{}/postgres?statement-cache-capacity=0", bouncer.port()));
    for url in pooled.chain([server.url()]) {
        let store = PostgresStore::with_pool(PgPool::connect_lazy(&url).unwrap()).unwrap();
        let engine = Engine::builder(store).store_timeout(std::time::Duration::from_secs(20)).build().unwrap();
        engine.ready().await.unwrap();
        for replayed in [false, true] {
            let outcome = engine.operation("n").key(&url).run(async |_| Ok::<Outcome<u8>, Error>(7.into())).await;
            assert_eq!(outcome.unwrap().is_replayed(), replayed);
        }
    }
}
