//! A webhook whose sender retries for days until it receives a 2xx. The event ID is the key. Other fields change
//! between deliveries, so `skip_all` excludes them, and the retention covers the sender's retry window.
//!
//! ```text
//! cargo run --example webhook                                     # in memory
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example webhook    # a second run replays the results
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

use std::error::Error;

use idem::{Engine, ErrorKind, RedisStore, idempotent};

/// A delivered event. Verify its signature first, or an attacker could claim an event ID.
struct Event {
    id: &'static str,
    invoice: &'static str,
    /// The number of earlier deliveries.
    redeliveries: u32,
}

/// The side effect: paid invoices, each with the number of the delivery that marked it.
#[derive(Debug, Default)]
struct Ledger {
    paid: Vec<(&'static str, u32)>,
    is_read_only: bool,
}

#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error("the ledger is read-only")]
    ReadOnly,
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

/// With `skip_all`, a different event that reuses an ID is treated as a duplicate.
#[idempotent(name = "billing.invoice_paid", key = event.id, skip_all, retention = "7d")]
async fn invoice_paid(ledger: &mut Ledger, event: &Event) -> Result<(), WebhookError> {
    if ledger.is_read_only {
        return Err(WebhookError::ReadOnly); // not stored, so the next delivery runs
    }
    ledger.paid.push((event.invoice, event.redeliveries));
    Ok(())
}

/// Returns the response status. The sender retries anything other than 2xx.
async fn webhook(ledger: &mut Ledger, event: &Event) -> u16 {
    match invoice_paid(ledger, event).await {
        Ok(()) => 204,
        Err(WebhookError::ReadOnly) => 503,
        // The event was handled, but its result has been erased.
        Err(WebhookError::Idem(error)) if error.kind() == ErrorKind::ResultNotKept => 204,
        Err(WebhookError::Idem(error)) => error.status(),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    idem::install(match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    })?;
    let mut ledger = Ledger::default();
    let event = |id, invoice, redeliveries| Event { id, invoice, redeliveries };

    println!("a first delivery: {}", webhook(&mut ledger, &event("evt_1", "inv-1", 0)).await);
    println!("a retry: {}", webhook(&mut ledger, &event("evt_1", "inv-1", 1)).await);

    ledger.is_read_only = true;
    println!("while the ledger is read-only: {}", webhook(&mut ledger, &event("evt_2", "inv-2", 0)).await);
    ledger.is_read_only = false;
    println!("a retry: {}", webhook(&mut ledger, &event("evt_2", "inv-2", 1)).await);

    println!("without an id: {}", webhook(&mut ledger, &event("", "inv-3", 0)).await);
    println!("paid: {:?}", ledger.paid);
    Ok(())
}
