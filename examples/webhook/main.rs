//! A webhook whose sender retries for days until it receives a 2xx. The event ID is the key. Other fields change
//! between deliveries, so `skip_all` excludes them, and the retention covers the sender's retry window.
//!
//! An event is handled at least once. The next delivery repeats a call that fails or crashes after its side effect,
//! outlasts a graceful shutdown, or loses its lease in an outage of the store.
//!
//! ```text
//! cargo run --example webhook                                     # in memory
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example webhook    # a second run replays the results
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, ErrorKind, RedisStore, idempotent};
use tokio::sync::Mutex;

/// A delivered event. Verify its signature first, or an attacker could claim an event ID.
#[derive(Clone)]
struct Event {
    id: &'static str,
    invoice: &'static str,
    /// The number of earlier deliveries.
    redeliveries: u32,
}

/// The side effect: paid invoices, each with the number of the delivery that marked it.
#[derive(Debug, Default, Clone)]
struct Ledger {
    paid: Arc<Mutex<Vec<(&'static str, u32)>>>,
    is_read_only: bool,
}

impl Ledger {
    async fn mark_paid(&self, event: &Event) -> Result<(), WebhookError> {
        if self.is_read_only {
            return Err(WebhookError::ReadOnly);
        }
        self.paid.lock().await.push((event.invoice, event.redeliveries));
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error("the ledger is read-only")]
    ReadOnly,
    #[error("the ledger did not respond")]
    Timeout,
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

/// The key is the event's ID and not the invoice's, because `skip_all` treats all events with one key as duplicates.
/// With `detach`, the call finishes even if the sender hangs up first, so the next delivery is acknowledged.
#[idempotent(name = "billing.invoice_paid", key = event.id, skip_all, retention = "7d", detach)]
async fn invoice_paid(ledger: &Ledger, event: &Event) -> Result<(), WebhookError> {
    // Nothing else ends a detached call that hangs. An error is not stored, so the next delivery runs.
    let marked = tokio::time::timeout(Duration::from_mins(1), ledger.mark_paid(event)).await;
    marked.map_err(|_| WebhookError::Timeout)?
}

/// Returns the response status. A 503 asks the sender to retry, which some do not after a 409.
async fn webhook(ledger: &Ledger, event: &Event) -> u16 {
    match invoice_paid(ledger, event).await {
        Ok(()) => 204,
        // The error of a nested call would not show that the event was handled, or that it is invalid.
        Err(WebhookError::Idem(error)) if error.operation() == "billing.invoice_paid" => match error.kind() {
            ErrorKind::ResultNotKept => 204, // the event was handled, but its result has been erased
            ErrorKind::InvalidKey => 400,
            _ => 503,
        },
        Err(_) => 503,
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let engine = match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    };
    idem::install(engine.clone())?;
    let mut ledger = Ledger::default();
    let event = |id, invoice, redeliveries| Event { id, invoice, redeliveries };

    println!("a first delivery: {}", webhook(&ledger, &event("evt_1", "inv-1", 0)).await);
    println!("a retry: {}", webhook(&ledger, &event("evt_1", "inv-1", 1)).await);

    ledger.is_read_only = true;
    println!("while the ledger is read-only: {}", webhook(&ledger, &event("evt_2", "inv-2", 0)).await);
    ledger.is_read_only = false;
    println!("a retry: {}", webhook(&ledger, &event("evt_2", "inv-2", 1)).await);

    println!("without an id: {}", webhook(&ledger, &event("", "inv-3", 0)).await);
    println!("paid: {:?}", ledger.paid.lock().await);

    // A server's own graceful shutdown does not wait for the calls whose senders have disconnected.
    // On actix-web, call this inside `HttpServer::shutdown_signal`, because a worker that stops drops those calls.
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(())
}
