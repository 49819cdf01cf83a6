//! The code that differs between the releases, as the current one writes it. `previous/release.rs` has the same items.
//!
//! Each function has the option that the changelog gives for keeping its records.

use idem::http::ClientKey;
use idem::idempotent;

use crate::orders::{Failure, execute};

#[idempotent(name = "client.paired", key = (tenant, key), skip(fails), unscoped)]
pub(crate) async fn paired(tenant: &str, key: ClientKey, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_tx", key = order, skip(fails), outside_tx)]
pub(crate) async fn inside_tx(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_scope", key = order, skip(fails), unscoped)]
pub(crate) async fn inside_scope(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_job", key = order, skip(fails), at_most_once, reject = |_| true, retention = "1d")]
pub(crate) async fn inside_job(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "previous_worker::release::unnamed", key = order, skip(fails))]
pub(crate) async fn unnamed(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}
