//! Calls in a transaction under `run_without_key`.

use idem::call::Call;
use idem::{Engine, Policy};
use sqlx::{Executor, PgConnection};

use crate::support::{BoxError, Db, PayError, capture, insert};

fn keyless() -> Call {
    Engine::in_memory().operation("payments.book").policy(Policy::new().run_without_key()).key(&None::<&str>)
}

async fn book(tx: &mut PgConnection, fails: bool) -> Result<(), BoxError> {
    let body = async |tx: &mut PgConnection, _| {
        insert(tx, "order").await?;
        if fails { Err("declined".into()) } else { Ok(()) }
    };
    keyless().run_in(tx, body).await
}

/// Cancels a call after its first write.
async fn cancel(tx: &mut PgConnection) {
    let written = tokio::sync::Notify::new();
    let body = async |tx: &mut PgConnection, _| {
        insert(tx, "order").await?;
        written.notify_one();
        std::future::pending::<Result<(), BoxError>>().await
    };
    tokio::select! {
        reply = keyless().run_in(tx, body) => panic!("{reply:?}"),
        () = written.notified() => {}
    }
}

#[tokio::test]
async fn a_failed_body_is_rolled_back() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    book(&mut tx, false).await.unwrap();
    assert_eq!(book(&mut tx, true).await.unwrap_err().to_string(), "declined");
    keyless().run_in(&mut *tx, async |tx, _| capture(tx, "nested", 1).await.map(drop)).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!((db.count("*").await, db.number("SELECT count(*) FROM idem_records").await), (2, 1));
}

#[tokio::test]
async fn a_cancelled_body_cannot_commit() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    cancel(&mut tx).await;
    book(&mut tx, false).await.expect_err("an earlier call is unfinished");
    tx.commit().await.expect_err("a call is unfinished");
    assert_eq!(db.count("*").await, 0);
}

#[tokio::test]
async fn a_body_that_hides_a_failure_does_not_succeed() {
    let Some(db) = Db::start(&[]).await else { return };
    for statement in [Some("SELECT 1 / 0"), Some("ROLLBACK"), None] {
        let mut tx = db.pool.begin().await.unwrap();
        let body = async |tx: &mut PgConnection, _| {
            insert(tx, "order").await?;
            match statement {
                Some(statement) => drop(tx.execute(statement).await),
                None => cancel(tx).await,
            }
            Ok::<_, PayError>(())
        };
        let reply = keyless().run_in(&mut *tx, body).await;
        assert!(matches!(&reply, Err(PayError::Idem(error)) if error.follows_body()), "{statement:?}: {reply:?}");
        tx.commit().await.unwrap();
    }
    assert_eq!(db.count("*").await, 0);
}

#[tokio::test]
async fn a_call_needs_neither_the_schema_nor_a_transaction() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("DROP TABLE idem_records; DROP FUNCTION idem_claim").await;
    book(&mut db.pool.acquire().await.unwrap(), false).await.unwrap();
    assert_eq!(db.count("*").await, 1);
}
