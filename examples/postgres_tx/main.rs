//! A payment and its stored result commit in one Postgres transaction.
//!
//! The example installs idem's schema and a table named `example_payments`, so use a scratch database:
//!
//! ```text
//! DATABASE_URL=postgres://postgres@127.0.0.1/scratch cargo run --example postgres_tx --features postgres
//! ```

#![allow(clippy::print_stdout, reason = "the example prints what happens")]

use std::time::Duration;

use anyhow::{Context, Result, bail};
use idem::postgres::{PostgresStore, SCHEMA};
use idem::{Engine, Outcome, idempotent};
use sqlx::{Executor, PgPool};

/// What goes wrong after the payment has been inserted.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Error,
    Hang,
}

#[idempotent(name = "example.capture", key = order, tx = db, skip(fault))]
async fn capture(db: &PgPool, order: &str, cents: i64, fault: Option<Fault>) -> Result<Outcome<i64>> {
    // Here, `db` is the open transaction.
    let insert = sqlx::query_scalar("INSERT INTO example_payments (order_id, cents) VALUES ($1, $2) RETURNING id");
    let payment: i64 = insert.bind(order).bind(cents).fetch_one(&mut *db).await?;
    match fault {
        Some(Fault::Error) => bail!("the ledger is closed"),
        Some(Fault::Hang) => std::future::pending().await,
        None => Ok(payment.into()),
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL to a scratch Postgres database")?;
    let pool = PgPool::connect(&url).await?;
    pool.execute(SCHEMA).await?;
    pool.execute("CREATE TABLE IF NOT EXISTS example_payments (id bigserial, order_id text, cents bigint)").await?;
    let engine = Engine::new(PostgresStore::new(&pool));
    engine.ready().await?;
    idem::install(engine)?;

    // One message is delivered four times. idem commits only the delivery that succeeds first.
    for fault in [Some(Fault::Error), Some(Fault::Hang), None, None] {
        let call = match tokio::time::timeout(Duration::from_secs(2), capture(&pool, "order-1", 4200, fault)).await {
            Ok(Ok(payment)) if payment.is_replayed() => format!("replayed payment {}", *payment),
            Ok(Ok(payment)) => format!("booked payment {}", *payment),
            Ok(Err(error)) => format!("failed: {error}"),
            Err(_) => "timed out".to_owned(),
        };
        let payments: i64 = sqlx::query_scalar("SELECT count(*) FROM example_payments").fetch_one(&pool).await?;
        println!("{call}; payments: {payments}");
    }
    Ok(())
}
