//! The worker, built against a8a4023. `deploys/previous.rs` installs this file as `main.rs`.

#![allow(deprecated, reason = "released calls must keep working")]

mod http;
mod orders;
mod protocol;
mod refund_protocol;
mod refunds;
mod serve;
mod streams;

use crate::orders::Failure;
use crate::refund_protocol::Fault;
use crate::refunds::Provider;

#[idem::idempotent(
    name = "payments.refund",
    key = number,
    skip(provider, fault),
    retention = "30d",
    at_most_once,
    recover = async { provider.find(number) },
    recover_after = "5m",
)]
async fn refund(provider: &Provider, number: u32, fault: Option<Fault>) -> Result<String, Failure> {
    provider.find_or_send(number, fault).await
}

fn main() {
    match &std::env::args().collect::<Vec<_>>()[..] {
        [_, url, ledger] => refunds::run(url, ledger, refund),
        _ => serve::run(idem::Fallback::overlap),
    }
}
