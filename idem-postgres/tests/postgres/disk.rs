//! A server whose disk fails.

use idem::ErrorKind;
use idem::postgres::{PostgresError, SCHEMA};
use idem::store::StoreErrorKind;
use test_support::{Postgres, skip};

use crate::support::{Db, LIMIT, engine, eventually, pool, ship};

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn a_claim_that_survives_a_panic_of_the_server_does_not_block_its_key() {
    if test_support::postgres::find().is_none() {
        return skip::missing("postgres");
    }
    let server = Postgres::start_on_failing_disk().unwrap();
    server.psql(SCHEMA).unwrap();
    let first = engine(&pool(&server.url()));
    ship(&first, "other").await.unwrap();

    server.fail_next_flush().unwrap();
    // The call succeeds if the server is back in time for the retry.
    if let Err(error) = ship(&first, "order").await {
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Ambiguous));
    }
    assert!(server.log().unwrap().contains("PANIC"));
    eventually("the server is back", async || server.psql("SELECT").is_ok()).await;
    assert_eq!(first.shutdown(LIMIT).await, 0);
    assert_eq!(ship(&engine(&pool(&server.url())), "order").await.unwrap().attempt(), 1);
}

#[tokio::test]
async fn an_ordinary_io_error_means_that_nothing_was_written() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE io_error; END';
         CREATE TRIGGER fail BEFORE INSERT ON idem_records FOR EACH ROW EXECUTE FUNCTION fail()",
    )
    .await;
    let error = ship(&engine(&db.pool), "order").await.unwrap_err();
    assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("58030"));
    assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
}
