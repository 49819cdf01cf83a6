//! Orders as calls inside another annotated function.
//!
//! The outer functions have the process in their keys, so only the inner function's record prevents a repeat.

use std::process;

use idem::idempotent;
use sqlx::PgPool;

use crate::orders::{Failure, execute, retry};

#[idempotent(name = "nested.in_tx", key = order, skip(fails), outside_tx)]
async fn inside_tx(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_scope", key = order, skip(fails), unscoped)]
async fn inside_scope(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_job", key = order, skip(fails), at_most_once, reject = |_| true, retention = "1d")]
async fn inside_job(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.alone", key = order, skip(fails))]
async fn alone(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "outer.tx", key = (process::id(), order), skip(fails), tx = _db)]
async fn with_tx(_db: &PgPool, order: u32, fails: bool) -> Result<String, Failure> {
    inside_tx(order, fails).await
}

#[idempotent(name = "outer.scope", scope = process::id(), key = order, skip(fails))]
async fn with_scope(order: u32, fails: bool) -> Result<String, Failure> {
    inside_scope(order, fails).await
}

#[idempotent(name = "outer.job", key = (process::id(), order), skip(fails), retention = "40d")]
async fn job(order: u32, fails: bool) -> Result<String, Failure> {
    inside_job(order, fails).await
}

/// Calls a function in a way that depends on the order.
pub(crate) async fn call(pool: &PgPool, order: u32, fails: bool) -> Result<(), Failure> {
    let once = async || match order % 4 {
        0 => with_tx(pool, order, fails).await,
        1 => with_scope(order, fails).await,
        2 => job(order, fails).await,
        _ => alone(order, fails).await,
    };
    retry(order, once).await
}
