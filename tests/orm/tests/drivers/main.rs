//! The adapter for SeaORM that the manual links to.

#[path = "../../../../idem-postgres/tests/postgres/driver_suite.rs"]
#[expect(unused_macros, unused_imports, reason = "an ORM adds round trips of its own")]
mod driver_suite;
mod sea;

use idem::postgres::PostgresError;
use idem::{Engine, Error, ErrorKind, idempotent};
use sea_orm::{
    ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, Statement, TransactionTrait,
};
use test_support::postgres::Postgres;

use driver_suite::{atomicity_test, waiting_test};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

const INSERT: &str = "INSERT INTO payments (order_id, cents) VALUES ($1, 1)";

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

atomicity_test!(sea_orm_pays_once_wherever_a_call_is_cancelled, connect_sea, begin, book_sea);
waiting_test!(sea_orm_waits_for_a_duplicate, connect_sea, begin, |tx| &mut &tx);

#[tokio::test]
async fn an_adapter_reports_the_sqlstate() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let tx = connect_sea(&server.url()).await.begin().await.unwrap();
    let call = Engine::in_memory().operation("n").key("k");
    let error = call.run_in(&mut &tx, async |_, _| Ok::<_, Error>(())).await.unwrap_err();
    assert_eq!((error.kind(), PostgresError::find(&error).unwrap().sqlstate()), (ErrorKind::Config, Some("42883")));
}
