//! The side effect, and the functions that protect it.

use std::cell::RefCell;
use std::time::Duration;

use idem::{Attempt, idempotent};
use sqlx::{PgConnection, PgPool};
use tokio::time::sleep;

use crate::protocol::Report;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

thread_local! {
    /// The worker has a single-threaded runtime.
    pub(crate) static REPORT: RefCell<Report> = RefCell::default();
}

/// Returns a receipt that differs for every execution.
pub(crate) async fn execute(order: u32, fails: bool) -> Result<String, Failure> {
    let attempt = Attempt::current();
    REPORT.with_borrow_mut(|report| report.attempts.push((order, attempt.downstream_key("bank"))));
    // Gives a concurrent duplicate time to arrive.
    sleep(Duration::from_millis(10)).await;
    if fails { Err(order.to_string().into()) } else { Ok(format!("{} {}", std::process::id(), attempt.fence().get())) }
}

#[idempotent(name = "pay", key = order, skip(fails))]
pub(crate) async fn pay(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "charge", key = order, skip(fails))]
async fn charge(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

async fn book(tx: &mut PgConnection, order: u32, fails: bool) -> Result<String, Failure> {
    sqlx::query("INSERT INTO bookings VALUES ($1)").bind(i64::from(order)).execute(tx).await.expect("INSERT");
    execute(order, fails).await
}

#[idempotent(name = "tx.pay", key = order, skip(fails), tx = tx)]
async fn pay_in(tx: &mut PgConnection, order: u32, fails: bool) -> Result<String, Failure> {
    book(tx, order, fails).await
}

#[idempotent(name = "tx.charge", key = order, skip(fails), tx = tx)]
async fn charge_in(tx: &mut PgConnection, order: u32, fails: bool) -> Result<String, Failure> {
    book(tx, order, fails).await
}

/// Calls the function, in a transaction if there is a pool, and retries conflicts.
pub(crate) async fn call(pool: Option<&PgPool>, is_renamed: bool, order: u32, fails: bool) -> Result<(), Failure> {
    let once = async || {
        let Some(pool) = pool else {
            return if is_renamed { charge(order, fails).await } else { pay(order, fails).await };
        };
        let mut tx = pool.begin().await.expect("BEGIN");
        let result =
            if is_renamed { charge_in(&mut tx, order, fails).await } else { pay_in(&mut tx, order, fails).await };
        if result.is_ok() { tx.commit().await } else { tx.rollback().await }.expect("the transaction ends");
        result
    };
    retry(order, once).await
}

/// Calls `once` until it has no retryable error of idem, and reports its receipt.
pub(crate) async fn retry(order: u32, once: impl AsyncFn() -> Result<String, Failure>) -> Result<(), Failure> {
    loop {
        let result = once().await;
        match result.as_ref().err().and_then(|error| idem::Error::extract(&**error)) {
            Some(error) => assert!(error.is_retryable(), "order {order}: {error:?}"),
            None => return result.map(|receipt| REPORT.with_borrow_mut(|it| it.receipts.push((order, receipt)))),
        }
        sleep(Duration::from_millis(10)).await;
    }
}
