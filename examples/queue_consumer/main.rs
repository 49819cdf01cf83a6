//! A consumer loop of your own. The message declares its key with `#[derive(IdempotencyKey)]`, and `Rules` decide
//! whether to acknowledge, retry or dead-letter it. With a supported broker, `idem::queue::Consumer` is this loop.
//!
//! ```text
//! cargo run --example queue_consumer --features queue                                     # in memory
//! # With Redis, a second run replays the results.
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example queue_consumer --features queue
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use idem::queue::{Disposition, History, Reason, Rules};
use idem::{Engine, IdempotencyKey, RedisStore, idempotent};
use serde::Deserialize;

/// One courier pickup for a warehouse and a day.
#[derive(Debug, Deserialize, IdempotencyKey)]
struct Pickup {
    #[idem(key)]
    warehouse: u64,
    #[idem(key)]
    day: String,
    /// Compared, so a different number for this warehouse and day fails with `Mismatch`.
    parcels: u64,
    /// Changes with each delivery, so it is not part of the request.
    #[idem(skip)]
    delivery: u32,
}

#[derive(Debug, Default)]
struct Courier {
    is_closed: AtomicBool,
    booked_parcels: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
enum BookingError {
    #[error("the courier is closed")]
    Closed,
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

// A second booking would send a second van, so `at_most_once` blocks the key after a crash. A closed courier has booked
// nothing, so `reject` lets the next delivery run.
#[idempotent(
    name = "pickups.book",
    key = pickup,
    skip(courier),
    at_most_once,
    reject = |error| matches!(error, BookingError::Closed),
)]
async fn book(courier: &Courier, pickup: &Pickup) -> Result<(), BookingError> {
    if courier.is_closed.load(SeqCst) {
        return Err(BookingError::Closed);
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    courier.booked_parcels.fetch_add(pickup.parcels, SeqCst);
    println!("  {} parcels are booked, by delivery {}", pickup.parcels, pickup.delivery);
    Ok(())
}

/// Handles one delivery, and returns what to tell the broker.
async fn consume(courier: &Courier, payload: &str) -> String {
    // A real loop stores the history with each retry, and restores it with `History::parse`.
    let mut history = History::default();
    let rules = Rules::new().transient(|error| matches!(error, BookingError::Closed));
    let disposition = match serde_json::from_str(payload) {
        Ok(pickup) => rules.decide(&book(courier, &pickup).await, &mut history),
        Err(error) => Disposition::DeadLetter(Reason::unparsable(error)),
    };
    match disposition {
        Disposition::Ack => "ack".to_owned(),
        Disposition::Retry(_delay) => "retry".to_owned(),
        Disposition::DeadLetter(reason) => format!("dead letter ({})", reason.code()),
        _ => "stop".to_owned(),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    idem::install(match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    })?;
    let courier = Courier::default();
    let deliver = async |label: &str, message: &str| println!("{label}: {}", consume(&courier, message).await);

    deliver("a message", r#"{"warehouse":7,"day":"2026-11-02","parcels":50,"delivery":1}"#).await;
    deliver("delivered again", r#"{"warehouse":7,"day":"2026-11-02","parcels":50,"delivery":2}"#).await;
    deliver("with more parcels", r#"{"warehouse":7,"day":"2026-11-02","parcels":99,"delivery":1}"#).await;
    deliver("of another day", r#"{"warehouse":7,"day":"2026-11-03","parcels":50,"delivery":1}"#).await;
    deliver("without a day", r#"{"warehouse":7,"parcels":50,"delivery":1}"#).await;

    courier.is_closed.store(true, SeqCst);
    let message = r#"{"warehouse":8,"day":"2026-11-02","parcels":60,"delivery":1}"#;
    deliver("while the courier is closed", message).await;
    courier.is_closed.store(false, SeqCst);
    deliver("delivered again when it is open", message).await;

    let message = r#"{"warehouse":9,"day":"2026-11-02","parcels":70,"delivery":1}"#;
    let (one, other) = tokio::join!(consume(&courier, message), consume(&courier, message));
    println!("to two consumers at once: {} and {}", (&one).min(&other), (&one).max(&other));
    println!("booked: {} parcels", courier.booked_parcels.load(SeqCst));
    Ok(())
}
