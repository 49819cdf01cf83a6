//! A consumer loop of your own. The message declares its key with `#[derive(IdempotencyKey)]`, and `Rules` decide
//! whether to acknowledge, retry or dead-letter it. With a supported broker, `idem::queue::Consumer` is this loop.
//!
//! ```text
//! cargo run --example queue_consumer --features queue                                     # in memory
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example queue_consumer --features queue    # a second run replays the results
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use idem::queue::{Disposition, History, Reason, Rules};
use idem::{Engine, IdempotencyKey, RedisStore, idempotent};
use serde::Deserialize;

/// One payout for an employee and a month.
#[derive(Debug, Deserialize, IdempotencyKey)]
struct Payout {
    #[idem(key)]
    employee: u64,
    #[idem(key)]
    month: String,
    /// Compared: another amount for this employee and month is refused.
    cents: u64,
    /// Another one with each delivery, so no part of the intent.
    #[idem(skip)]
    delivery: u32,
}

#[derive(Debug, Default)]
struct Bank {
    is_closed: AtomicBool,
    paid_cents: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
enum PayoutError {
    #[error("the bank is closed")]
    BankIsClosed,
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

#[idempotent(name = "payouts.pay", key = payout, skip(bank))]
async fn pay(bank: &Bank, payout: &Payout) -> Result<(), PayoutError> {
    if bank.is_closed.load(SeqCst) {
        return Err(PayoutError::BankIsClosed); // not kept: the next delivery runs
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    bank.paid_cents.fetch_add(payout.cents, SeqCst);
    println!("  {} cents are paid, by delivery {}", payout.cents, payout.delivery);
    Ok(())
}

/// Handles one delivery, and returns what to tell the broker.
async fn consume(bank: &Bank, payload: &str) -> String {
    // A real loop stores the history with each retry, and restores it with `History::parse`.
    let mut history = History::default();
    let rules = Rules::new().transient(|error| matches!(error, PayoutError::BankIsClosed));
    let disposition = match serde_json::from_str(payload) {
        Ok(payout) => rules.decide(&pay(bank, &payout).await, &mut history),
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
    let bank = Bank::default();
    let deliver = async |what: &str, message: &str| println!("{what}: {}", consume(&bank, message).await);

    deliver("a message", r#"{"employee":7,"month":"2026-11","cents":5000,"delivery":1}"#).await;
    deliver("delivered again", r#"{"employee":7,"month":"2026-11","cents":5000,"delivery":2}"#).await;
    deliver("with another amount", r#"{"employee":7,"month":"2026-11","cents":9900,"delivery":1}"#).await;
    deliver("of another month", r#"{"employee":7,"month":"2026-12","cents":5000,"delivery":1}"#).await;
    deliver("without a month", r#"{"employee":7,"cents":5000,"delivery":1}"#).await;

    bank.is_closed.store(true, SeqCst);
    let message = r#"{"employee":8,"month":"2026-11","cents":6000,"delivery":1}"#;
    deliver("while the bank is closed", message).await;
    bank.is_closed.store(false, SeqCst);
    deliver("delivered again when it is open", message).await;

    let message = r#"{"employee":9,"month":"2026-11","cents":7000,"delivery":1}"#;
    let (one, other) = tokio::join!(consume(&bank, message), consume(&bank, message));
    println!("to two consumers at once: {} and {}", (&one).min(&other), (&one).max(&other));
    println!("paid: {} cents", bank.paid_cents.load(SeqCst));
    Ok(())
}
