//! A call, its repeats, and what becomes of them with the transaction.

use idem::ErrorKind;
use sqlx::{Connection, PgConnection};

use crate::support::{Db, PayError, capture};

#[tokio::test]
async fn the_result_is_replayed_only_after_the_side_effect_commits() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    assert!(!capture(&mut tx, "order", 5).await.unwrap().is_replayed());
    tx.rollback().await.unwrap();

    let mut tx = db.pool.begin().await.unwrap();
    let first = capture(&mut tx, "order", 6).await.unwrap();
    assert!(!first.is_replayed(), "nothing had happened, so the amount could change too");
    tx.commit().await.unwrap();

    let mut tx = db.pool.begin().await.unwrap();
    let repeat = capture(&mut tx, "order", 6).await.unwrap();
    assert!(repeat.is_replayed());
    assert_eq!(*repeat, *first);
    let Err(PayError::Idem(other)) = capture(&mut tx, "order", 7).await else { panic!("the amount differs") };
    assert_eq!(other.kind(), ErrorKind::Mismatch);
    assert_eq!(db.count("*").await, 1);
}

#[tokio::test]
async fn a_duplicate_in_the_same_transaction_replays_the_result() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    assert!(!capture(&mut tx, "order", 5).await.unwrap().is_replayed());
    assert!(capture(&mut tx, "order", 5).await.unwrap().is_replayed());
}

#[tokio::test]
async fn an_expired_result_is_not_replayed_and_the_sweep_deletes_it() {
    let Some(db) = Db::start(&[]).await else { return };
    db.pay("order").await;
    db.pay("other").await;
    let expire = "UPDATE idem_records SET expires_at = now() - interval '1 second'";
    db.run(expire).await;
    assert!(!db.pay("order").await.is_replayed());
    assert!(db.pay("order").await.is_replayed());

    let records = "SELECT count(*) FROM idem_records";
    assert_eq!(sqlx::query_scalar::<_, i64>(records).fetch_one(&db.pool).await.unwrap(), 2);
    sqlx::query("CALL idem_sweep()").execute(&db.pool).await.unwrap();
    assert_eq!(sqlx::query_scalar::<_, i64>(records).fetch_one(&db.pool).await.unwrap(), 1);
}

#[tokio::test]
async fn a_connection_without_a_transaction_is_a_configuration_error() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut connection = PgConnection::connect(&db.server.url()).await.unwrap();
    let Err(PayError::Idem(error)) = capture(&mut connection, "order", 5).await else { panic!("it has none") };
    let cause = std::error::Error::source(&error).and_then(std::error::Error::source).expect("a cause");
    let expected = "the connection has no open transaction (SQLSTATE 25P01); call `begin()` and pass the transaction";
    assert_eq!((error.kind(), cause.to_string().as_str()), (ErrorKind::Config, expected));
    assert_eq!(db.count("*").await, 0);
}

#[tokio::test]
async fn idem_advance_accepts_only_higher_versions() {
    let Some(db) = Db::start(&[]).await else { return };
    let advance = async |version: i64| -> bool {
        let query = sqlx::query_scalar("SELECT idem_advance('order-1', $1)").bind(version);
        query.fetch_one(&db.pool).await.unwrap()
    };
    assert!(advance(3).await);
    assert!(!advance(3).await && !advance(2).await);
    assert!(advance(4).await);
}

#[tokio::test]
async fn an_engine_at_most_once_serves_transactions_and_forgets_their_records() {
    let Some(db) = Db::start(&[]).await else { return };
    let store = idem::postgres::PostgresStore::new(&db.pool);
    let engine = idem::Engine::builder(store).policy(idem::Policy::new().at_most_once()).build().unwrap();
    let pay = async |cents| {
        let mut tx = db.pool.begin().await.unwrap();
        let paid = idem::with_engine(engine.clone(), capture(&mut tx, "order", cents)).await.unwrap();
        tx.commit().await.unwrap();
        paid.is_replayed()
    };
    assert_eq!([pay(1).await, pay(1).await], [false, true]);
    assert_eq!(engine.operation("payments.capture").key("order").forget().await, Ok(true));
    assert_eq!([pay(2).await, pay(2).await], [false, true]);
}

#[tokio::test]
async fn a_file_of_half_a_megabyte_is_replayed() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = idem::Engine::in_memory();
    let render = async |file: Vec<u8>| {
        let call = engine.operation("invoices.render").key("order");
        call.run_on(&db.pool, async |_: &mut PgConnection, _| Ok::<_, idem::Error>(file)).await.unwrap()
    };
    let file = render(test_support::noise(500_000)).await;
    assert!(render(Vec::new()).await == file);
}
