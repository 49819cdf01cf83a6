//! The built-in drivers.

use idem::{ErrorKind, Outcome, idempotent};
use sqlx::{Connection, PgConnection, PgTransaction};
use test_support::cancel_after;
use tokio_postgres::{Client, NoTls, Transaction};

use crate::driver_suite::{atomicity_test, round_trips_test, waiting_test};
use crate::support::{BoxError, Db, insert};

#[derive(Debug, thiserror::Error)]
enum PayError {
    #[error(transparent)]
    Sql(#[from] tokio_postgres::Error),
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

#[idempotent(name = "payments.refund", key = order, tx = tx)]
async fn refund(tx: &mut Transaction<'_>, order: &str, cents: i64) -> Result<Outcome<i64>, PayError> {
    let insert = "INSERT INTO payments (order_id, cents) VALUES ($1, $2) RETURNING id";
    Ok(tx.query_one(insert, &[&order, &-cents]).await?.get::<_, i64>(0).into())
}

#[tokio::test]
async fn a_call_runs_in_a_transaction_of_tokio_postgres() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut first = connect(&db.server.url()).await;
    let mut second = connect(&db.server.url()).await;
    let mut running = first.transaction().await.unwrap();
    assert!(!refund(&mut running, "order", 5).await.unwrap().is_replayed());

    let mut tx = second.transaction().await.unwrap();
    let Err(PayError::Idem(conflict)) = refund(&mut tx, "order", 5).await else { panic!("it runs") };
    assert_eq!(conflict.kind(), ErrorKind::InFlight);
    running.commit().await.unwrap();
    assert!(refund(&mut tx, "order", 5).await.unwrap().is_replayed());
    tx.commit().await.unwrap();

    db.run("UPDATE idem_records SET expires_at = now()").await;
    let mut tx = second.transaction().await.unwrap();
    assert!(!refund(&mut tx, "order", 5).await.unwrap().is_replayed());
    tx.commit().await.unwrap();
    assert_eq!(db.count("*").await, 2);
}

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client
}

async fn connect_sqlx(url: &str) -> PgConnection {
    PgConnection::connect(url).await.expect("a connection")
}

#[idempotent(name = "book.sqlx", key = order, tx = tx, skip(fails))]
async fn book_sqlx(tx: &mut PgTransaction<'_>, order: &str, fails: bool) -> Result<(), BoxError> {
    insert(tx, order).await?;
    if fails { Err("declined".into()) } else { Ok(()) }
}

async fn book(tx: &Transaction<'_>, order: &str, fails: bool) -> Result<(), BoxError> {
    tx.execute("INSERT INTO payments (order_id, cents) VALUES ($1, 1)", &[&order]).await?;
    if fails { Err("declined".into()) } else { Ok(()) }
}

#[idempotent(name = "book.exclusive", key = order, tx = tx, skip(fails))]
async fn book_exclusive(tx: &mut Transaction<'_>, order: &str, fails: bool) -> Result<(), BoxError> {
    book(tx, order, fails).await
}

atomicity_test!(sqlx_pays_once_wherever_a_call_is_cancelled, connect_sqlx, begin, book_sqlx);
atomicity_test!(tokio_postgres_pays_once_wherever_a_call_is_cancelled, connect, transaction, book_exclusive);

#[idempotent(name = "book.shared", key = order, tx = tx, skip(fails))]
async fn book_shared(tx: &Transaction<'_>, order: &str, fails: bool) -> Result<(), BoxError> {
    book(tx, order, fails).await
}

atomicity_test!(a_shared_transaction_pays_once_wherever_a_call_is_cancelled, connect, transaction, book_shared);

waiting_test!(sqlx_waits_for_a_duplicate, connect_sqlx, begin, |tx| &mut tx);
waiting_test!(tokio_postgres_waits_for_a_duplicate, connect, transaction, |tx| &mut tx);
waiting_test!(a_shared_transaction_waits_for_a_duplicate, connect, transaction, |tx| &mut &tx);

round_trips_test!(sqlx_takes_four_round_trips_or_one, connect_sqlx, begin, book_sqlx, |tx| &mut tx);
round_trips_test!(tokio_postgres_takes_four_round_trips_or_one, connect, transaction, book_exclusive, |tx| &mut tx);

/// If both calls ran, rolling back the second would also undo the first one's payment, but not its record.
#[tokio::test]
async fn overlapping_calls_on_a_shared_transaction_are_rejected() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut client = connect(&db.server.url()).await;
    for points in 1.. {
        let tx = client.transaction().await.unwrap();
        let order = points.to_string();
        let mut first = Box::pin(book_shared(&tx, &order, false));
        if cancel_after(points, &mut first).await.is_some() {
            break;
        }
        let (first, _) = tokio::join!(first, book_shared(&tx, "second", true));
        let is_paid = tx.commit().await.is_ok() && first.is_ok();
        let rows = (db.count("*").await, db.number("SELECT count(*) FROM idem_records").await);
        assert_eq!(rows, (is_paid.into(), is_paid.into()), "{points}");
        db.run("TRUNCATE payments, idem_records").await;
    }
}

mod deadpool {
    use deadpool_postgres::{Manager, Object, Pool, Transaction};

    use super::{BoxError, NoTls, atomicity_test, book, idempotent, round_trips_test, waiting_test};

    async fn connect(url: &str) -> Object {
        let pool = Pool::builder(Manager::new(url.parse().expect("a valid URL"), NoTls)).build().expect("a pool");
        pool.get().await.expect("a connection")
    }

    #[idempotent(name = "book.deadpool.outer", key = order, tx = tx, skip(fails))]
    async fn outer(tx: &mut Transaction<'_>, order: &str, fails: bool) -> Result<(), BoxError> {
        inner(tx, order).await?;
        book(tx, order, fails).await
    }

    #[idempotent(name = "book.deadpool.inner", key = order, tx = tx)]
    async fn inner(tx: &Transaction<'_>, order: &str) -> Result<(), BoxError> {
        Ok(tx.batch_execute("SELECT").await?)
    }

    atomicity_test!(deadpool_pays_once_wherever_a_nested_call_is_cancelled, connect, transaction, outer);
    waiting_test!(deadpool_waits_for_a_duplicate, connect, transaction, |tx| &mut tx);
    round_trips_test!(deadpool_takes_four_round_trips_or_one, connect, transaction, outer, |tx| &mut tx);
}
