//! The code that differs between the releases, as the previous one writes it. It replaces `../release.rs`.

use idem::http::ClientKey;
use idem::idempotent;

use crate::orders::{Failure, execute};

#[idempotent(name = "client.paired", key = (tenant, key), skip(fails))]
pub(crate) async fn paired(tenant: &str, key: ClientKey, order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_tx", key = order, skip(fails))]
pub(crate) async fn inside_tx(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_scope", key = order, skip(fails))]
pub(crate) async fn inside_scope(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(name = "nested.in_job", key = order, skip(fails), at_most_once, reject = |_| true)]
pub(crate) async fn inside_job(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}

#[idempotent(key = order, skip(fails))]
pub(crate) async fn unnamed(order: u32, fails: bool) -> Result<String, Failure> {
    execute(order, fails).await
}
