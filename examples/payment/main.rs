//! A payment that finishes even if its buyer never retries. See `README.md`.
//!
//! Each run creates a new schema, so use a scratch database:
//!
//! ```text
//! export DATABASE_URL=postgres://postgres@127.0.0.1/scratch
//! cargo run --example payment --features postgres
//! ```
#![allow(clippy::print_stdout, reason = "the example prints what happens")]

mod db;
mod job;
mod lookup;
mod pay;
mod service;
mod stubs;

use std::error::Error;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use idem::Engine;
use idem::postgres::{PostgresStore, SCHEMA};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Executor, PgPool};

use self::service::Payments;
use self::stubs::{Mailer, Provider};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = scratch_database().await?;
    let engine = Engine::new(PostgresStore::new(&db));
    engine.ready().await?;
    idem::install(engine.clone())?;
    let payments =
        Payments { db, provider: Provider::default(), mailer: Mailer::default() };
    let job = tokio::spawn(payments.clone().run_job());

    let result = shop(&payments).await;

    // Let running calls and their writes finish, even after an error. A service does
    // this after `idem::shutdown_signal()?.await`.
    job.abort();
    engine.shutdown(Duration::from_secs(20)).await;
    result
}

async fn shop(payments: &Payments) -> Result<(), Box<dyn Error>> {
    let pay = async |order, card| match payments.pay(order, Some(card)).await {
        Ok(receipt) => println!("{order} with {card}: {receipt}"),
        Err(error) => println!("{order} with {card}: {}", error.advice()),
    };
    pay("order-1", "expired").await;
    pay("order-1", "visa").await;
    pay("order-1", "visa").await;

    println!("The mail server is down, and the next buyer never retries.");
    payments.mailer.is_down.store(true, Ordering::SeqCst);
    pay("order-2", "visa").await;
    payments.mailer.is_down.store(false, Ordering::SeqCst);

    println!("The job finishes that payment, without the usual minute's delay.");
    payments.db.execute("UPDATE pending SET due_at = now()").await?;
    payments.finish_pending().await?;

    let balance = sqlx::query_scalar("SELECT sum(cents)::bigint FROM credits");
    let cents: i64 = balance.fetch_one(&payments.db).await?;
    println!("The seller has {cents} cents.");
    Ok(())
}

/// Connects to a new schema, which has idem's tables and two unpaid orders.
async fn scratch_database() -> Result<PgPool, Box<dyn Error>> {
    let url = std::env::var("DATABASE_URL")
        .map_err(|_| "set DATABASE_URL to a scratch Postgres database")?;
    let schema = format!("payment_{}", UNIX_EPOCH.elapsed()?.as_nanos());
    let options = url.parse::<PgConnectOptions>()?.options([("search_path", &schema)]);
    let db = PgPool::connect_with(options).await?;
    db.execute(AssertSqlSafe(format!("CREATE SCHEMA {schema}"))).await?;
    db.execute(SCHEMA).await?;
    db.execute(include_str!("schema.sql")).await?;
    let orders = "INSERT INTO orders (id, email, cents) VALUES
        ('order-1', 'ann@example.org', 4200), ('order-2', 'bob@example.org', 1500)";
    db.execute(orders).await?;
    Ok(db)
}

/// Fails if a change to the code would break the retries of earlier payments.
#[cfg(test)]
#[tokio::test]
async fn retries_survive_a_deploy() -> Result<(), Box<dyn Error>> {
    let db = scratch_database().await?;
    let payments =
        Payments { db, provider: Provider::default(), mailer: Mailer::default() };
    let scenario = async |_: &Engine| {
        payments.pay("order-1", Some("visa")).await.unwrap();
    };
    let records = std::path::Path::new(file!()).with_file_name("records.jsonl");
    Ok(idem::testing::check_records(records, |builder| builder, scenario).await?)
}
