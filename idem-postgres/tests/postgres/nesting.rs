//! Annotated functions that a function with `tx` calls, or that have `tx` inside a longer retention.

use idem::{Engine, Error, ErrorKind, idempotent};
use sqlx::{PgConnection, PgExecutor, PgPool};

use crate::support::{Db, PayError, capture, insert};

#[derive(Clone, Copy, serde::Serialize)]
enum Step {
    Charge,
    Write,
    Join,
    ChargeInJoined,
    Outside,
    Read,
    Built,
    ChargeInOtherTx,
}

#[idempotent(name = "nesting.charge", key = id, at_most_once, detach)]
async fn charge(id: &str) -> Result<(), PayError> {
    Ok(())
}

#[idempotent(name = "nesting.write", key = id, skip(db))]
async fn write(db: impl PgExecutor<'_>, id: &str) -> Result<(), PayError> {
    sqlx::query("INSERT INTO payments (order_id, cents) VALUES ($1, 1)").bind(id).execute(db).await?;
    Ok(())
}

#[idempotent(name = "nesting.joined", key = id, tx = tx)]
async fn charge_in(tx: &mut PgConnection, id: &str) -> Result<(), PayError> {
    insert(tx, id).await?;
    charge(id).await
}

#[idempotent(name = "nesting.outside", key = id, outside_tx)]
async fn outside(id: &str) -> Result<(), PayError> {
    charge(id).await
}

#[idempotent(name = "nesting.read", key = id, outside_tx(_tx))]
async fn read(_tx: &mut PgConnection, id: &str) -> Result<(), PayError> {
    charge(id).await
}

#[idempotent(name = "nesting.other", key = id, outside_tx(tx))]
async fn begin_other(tx: &mut PgConnection, id: &str) -> Result<(), PayError> {
    charge_in(tx, id).await
}

#[idempotent(name = "nesting.order", key = id, tx = db)]
async fn order(db: &PgPool, id: &str, step: Step) -> Result<(), PayError> {
    insert(db, id).await?;
    match step {
        Step::Charge => charge(id).await,
        Step::Write => write(&mut *db, id).await,
        Step::Join => capture(db, id, 1).await.map(drop),
        Step::ChargeInJoined => charge_in(db, id).await,
        Step::Outside => outside(id).await,
        Step::Read => read(db, id).await,
        Step::Built => Engine::current().operation("built").key(id).outside_tx().run(async |_| charge(id).await).await,
        Step::ChargeInOtherTx => begin_other(db, id).await,
    }
}

#[idempotent(name = "nesting.job", key = month, skip(body), retention = "40d")]
async fn job(month: u8, body: impl Future<Output = Result<(), PayError>>) -> Result<(), PayError> {
    body.await
}

#[track_caller]
fn refusal(result: Result<(), PayError>) -> Error {
    match result {
        Err(PayError::Idem(error)) if error.kind() == ErrorKind::Config => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_call_without_tx_fails_inside_one_with_tx() {
    let Some(db) = Db::start(&[]).await else { return };
    idem::test_engine!();
    for (step, refused) in [
        (Step::Charge, "nesting.charge"),
        (Step::Write, "nesting.write"),
        (Step::ChargeInJoined, "nesting.charge"),
        (Step::ChargeInOtherTx, "nesting.charge"),
    ] {
        let error = refusal(Box::pin(order(&db.pool, "1", step)).await);
        assert_eq!(error.operation(), refused);
        let message = error.to_string();
        let (_, rest) = message.split_once("from a function without `tx`").expect(&message);
        assert!(rest.contains("`outside_tx`"), "{message}");
    }
    assert_eq!(db.count("*").await, 0);
}

#[tokio::test]
async fn a_nested_call_can_join_the_transaction_or_stay_outside_it() {
    let Some(db) = Db::start(&[]).await else { return };
    idem::test_engine!();
    for (id, step) in [("1", Step::Join), ("2", Step::Outside), ("3", Step::Read), ("4", Step::Built)] {
        Box::pin(order(&db.pool, id, step)).await.unwrap();
    }
    assert_eq!(db.count("*").await, 5);

    let both = Engine::current().operation("built").key("5").outside_tx();
    assert!(refusal(both.run_on(&db.pool, async |_, _| Ok(())).await).to_string().contains("`outside_tx`"));
}

#[tokio::test]
async fn a_call_with_tx_needs_a_retention_inside_a_longer_one_unless_it_joins() {
    #[idempotent(name = "nesting.book", key = id, tx = db, retention = "40d")]
    async fn book(db: &PgPool, id: &str) -> Result<(), PayError> {
        capture(db, id, 1).await.map(drop)
    }

    let Some(db) = Db::start(&[]).await else { return };
    idem::test_engine!();
    let in_own_transaction = async {
        let mut tx = db.pool.begin().await?;
        capture(&mut tx, "1", 1).await.map(drop)
    };
    for result in [job(1, Box::pin(order(&db.pool, "1", Step::Join))).await, job(1, Box::pin(in_own_transaction)).await]
    {
        assert!(refusal(result).to_string().contains(r#"`retention = "40d"`"#));
    }
    job(1, Box::pin(book(&db.pool, "1"))).await.unwrap();
    assert_eq!(db.count("*").await, 1);
}
