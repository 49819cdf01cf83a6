//! A call that fails commits nothing, and reports whether a retry can help.

use std::future::pending;
use std::time::Duration;

use idem::ErrorKind;
use idem::call::Call;
use idem::postgres::PostgresError;
use idem::store::StoreErrorKind;
use test_support::Proxy;
use tokio::sync::Notify;

use super::{
    BoxError, Pool, Shop, UNAVAILABLE, call, calls, connect, eventually, idem_error, insert, note, pay, pool_at, run,
    url,
};

impl Shop {
    /// Checks that nothing was committed, and that the pool's only connection is outside a transaction.
    async fn assert_rolled_back(&self, pool: &Pool, case: &str) {
        self.sql("DELETE FROM notes");
        note(pool).await.expect("the connection is usable");
        assert_eq!((self.stored(), self.number("SELECT count(*) FROM notes")), ((0, 0), 1), "{case}");
    }
}

#[tokio::test]
async fn an_error_is_rolled_back_before_the_call_returns() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    for call in calls() {
        let declined = call.run_on(&pool, async |db, _| {
            insert(db, "order").await?;
            Err::<(), BoxError>("declined".into())
        });
        assert_eq!(declined.await.unwrap_err().to_string(), "declined");
        // This blocks the runtime, so a rollback in the background could not have run.
        assert_eq!(shop.open_transactions(), 0);
        shop.assert_rolled_back(&pool, "an error").await;
    }
    for call in calls() {
        call.run_on(&pool, async |db, _| insert(db, "order").await).await.unwrap();
    }
    assert_eq!(shop.stored(), (2, 1));
}

#[tokio::test]
async fn a_panic_is_rolled_back() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    for call in calls() {
        let shared = pool.clone();
        let task = tokio::spawn(async move {
            let panicking = call.run_on(&shared, async |db, _| -> Result<(), BoxError> {
                insert(db, "order").await?;
                panic!("a bug in the body")
            });
            panicking.await
        });
        assert!(task.await.unwrap_err().is_panic());
        shop.assert_rolled_back(&pool, "a panic").await;
    }
}

#[tokio::test]
async fn a_body_that_breaks_its_transaction_and_returns_ok_fails_the_call() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql(
        "CREATE TABLE seats (number int UNIQUE); CREATE TABLE tickets (seat int REFERENCES seats (number) INITIALLY DEFERRED);
        CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE serialization_failure; END';
        CREATE CONSTRAINT TRIGGER conflict AFTER INSERT ON seats INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION conflict()",
    );
    shop.sql(
        "CREATE TABLE checks (code text);
        CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE USING ERRCODE = NEW.code; END';
        CREATE CONSTRAINT TRIGGER reject AFTER INSERT ON checks INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION reject()",
    );
    shop.sql(
        "CREATE TABLE amounts (cents text);
        CREATE FUNCTION parse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM NEW.cents::int; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER parse AFTER INSERT ON amounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION parse()",
    );
    let pool = shop.pool(1);
    let rolled_back = "pay: the transaction could not commit, and was rolled back";
    for (statement, sqlstate, kind, message) in [
        ("SELECT 1 / 0", Some("25P02"), UNAVAILABLE, "ignored a failed statement"),
        ("INSERT INTO seats VALUES (1), (1)", Some("25P02"), UNAVAILABLE, "ON CONFLICT"),
        ("COMMIT", None, UNAVAILABLE, rolled_back),
        ("ROLLBACK", None, UNAVAILABLE, rolled_back),
        ("ROLLBACK; BEGIN; INSERT INTO payments VALUES ('later')", None, UNAVAILABLE, rolled_back),
        ("INSERT INTO seats VALUES (1)", Some("40001"), UNAVAILABLE, rolled_back),
        ("INSERT INTO tickets VALUES (1)", Some("23503"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO checks VALUES ('raise_exception')", Some("P0001"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO checks VALUES ('division_by_zero')", Some("22012"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO checks VALUES ('45000')", Some("45000"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO checks VALUES ('09000')", Some("09000"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO amounts VALUES ('ten')", Some("22P02"), ErrorKind::Constraint, "deferred constraint"),
        ("INSERT INTO checks VALUES ('fdw_unable_to_establish_connection')", Some("HV00N"), UNAVAILABLE, rolled_back),
        ("INSERT INTO checks VALUES ('config_file_error')", Some("F0000"), UNAVAILABLE, rolled_back),
        ("INSERT INTO checks VALUES ('program_limit_exceeded')", Some("54000"), UNAVAILABLE, rolled_back),
        ("INSERT INTO checks VALUES ('lock_not_available')", Some("55P03"), UNAVAILABLE, rolled_back),
        ("INSERT INTO checks VALUES ('disk_full')", Some("53100"), UNAVAILABLE, rolled_back),
    ] {
        for call in calls() {
            let careless = call.run_on(&pool, async |db, _| {
                insert(db, "order").await?;
                let _ = run(db, statement).await;
                Ok(())
            });
            let error = idem_error(careless.await);
            assert_eq!((error.kind(), error.follows_body(), error.may_have_run()), (kind, true, false), "{statement}");
            let expected = if kind == UNAVAILABLE { (503, true, true) } else { (500, false, false) };
            assert_eq!((error.status(), error.is_retryable(), error.retry_after().is_some()), expected);
            assert!(error.to_string().contains(message), "{error}");
            if sqlstate.is_some() {
                assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), sqlstate);
                assert_eq!(format!("{error:?}").contains("Unavailable"), message == rolled_back, "{error:?}");
            }
            shop.assert_rolled_back(&pool, statement).await;
        }
    }
}

#[tokio::test]
async fn a_cancelled_nested_call_fails_its_caller() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    // A call without a key stores no result, so only its commit finds the nested call's guard.
    for (outer, sqlstate) in calls().into_iter().zip([None, Some("22P02")]) {
        let outer = outer.run_on(&pool, async |db, _| {
            let started = Notify::new();
            let inner = call("inner").run_in(db, async |db, _| {
                insert(db, "inner").await?;
                started.notify_one();
                pending::<Result<(), BoxError>>().await
            });
            tokio::select! {
                output = inner => output,
                () = started.notified() => Ok(()),
            }
        });
        let error = idem_error(outer.await);
        assert_eq!(error.kind(), UNAVAILABLE);
        assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), sqlstate);
        shop.assert_rolled_back(&pool, "a cancelled nested call").await;
    }
}

/// Makes `COMMIT` wait until `gate` advances.
const PAUSE_COMMIT: &str = "
    CREATE SEQUENCE gate;
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        WHILE NOT (SELECT is_called FROM gate) LOOP PERFORM pg_sleep(0.01); END LOOP;
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON payments INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause()";

#[tokio::test]
async fn a_lost_reply_to_commit_is_ambiguous_and_its_retry_replays() {
    // A check would end the trigger, and the commit with it.
    let Some(shop) = Shop::start(&["client_connection_check_interval=1h"]) else { return };
    shop.sql(PAUSE_COMMIT);
    let proxy = Proxy::start(shop.server.port()).unwrap();
    let pool = pool_at(proxy.port(), 1);
    let cut = async {
        eventually("the commit runs", || shop.sessions("wait_event = 'PgSleep'") == 1).await;
        proxy.cut();
    };
    let error = idem_error(tokio::join!(pay(&pool, "order"), cut).0);
    assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Ambiguous));
    assert!(error.is_retryable() && error.may_have_run(), "{error:?}");

    shop.sql("SELECT nextval('gate')");
    eventually("the commit finishes", || shop.stored() == (1, 1)).await;
    assert!(pay(&pool, "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_full_pool_or_an_outage_is_a_store_error_before_the_body() {
    let Some(shop) = Shop::start(&[]) else { return };
    let proxy = Proxy::start(shop.server.port()).unwrap();
    let pool = connect(&url(proxy.port()), 1, Duration::from_secs(2));
    let assert_refused = async |call: Call| {
        let error = idem_error(call.run_on(&pool, async |_, _| -> Result<(), BoxError> { panic!("it ran") }).await);
        assert_eq!((error.kind(), error.follows_body(), error.is_retryable()), (UNAVAILABLE, false, true));
        assert_eq!(error.to_string(), "pay: the database request failed, so the body did not run");
    };
    let started = Notify::new();
    let may_finish = Notify::new();
    let holder = call("holder").run_on(&pool, async |_, _| {
        started.notify_one();
        may_finish.notified().await;
        Ok::<_, BoxError>(())
    });
    let crowded_out = async {
        started.notified().await;
        assert_refused(call("order")).await;
        may_finish.notify_one();
    };
    tokio::join!(holder, crowded_out).0.unwrap();

    proxy.refuse(true);
    proxy.cut();
    // The first call finds a broken connection, and the second cannot open one.
    for call in calls() {
        assert_refused(call).await;
    }
    proxy.refuse(false);
    assert!(!pay(&pool, "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_missing_schema_is_a_config_error() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.sql("DROP FUNCTION idem_claim");
    let pool = shop.pool(1);
    assert_eq!(idem_error(pay(&pool, "order").await).kind(), ErrorKind::Config);
    shop.assert_rolled_back(&pool, "a failed claim").await;
}
