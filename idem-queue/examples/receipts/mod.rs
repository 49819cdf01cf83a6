//! The part of the examples that is the same for every broker.

#![allow(clippy::print_stdout, reason = "the example shows what it does")]

use std::time::Duration;

use idem::queue::{Consumer, Message, Rules, Source, json};
use idem::{Engine, idempotent};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Payment {
    id: String,
    cents: u64,
}

#[derive(Debug, thiserror::Error)]
enum ReceiptError {
    #[error("the amount is zero")]
    NoAmount,
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

#[idempotent(name = "mail.receipt", key = payment.id)]
async fn send_receipt(payment: Payment) -> Result<(), ReceiptError> {
    if payment.cents == 0 {
        println!("rejected {}", payment.id);
        return Err(ReceiptError::NoAmount);
    }
    println!("mailed a receipt for {} cents of {}", payment.cents, payment.id);
    Ok(())
}

/// Returns a payment, its duplicate and an invalid payment.
pub(crate) fn samples() -> [Message; 3] {
    let valid = r#"{"id": "payment-1", "cents": 4200}"#;
    [valid, valid, r#"{"id": "payment-2", "cents": 0}"#].map(Message::new)
}

pub(crate) async fn consume(source: impl Source) -> anyhow::Result<()> {
    // In production, use a Redis or Postgres store that all workers share.
    let engine = Engine::in_memory();
    idem::install(engine.clone())?;
    // The timeout only ends the example. A service passes `idem::shutdown_signal()?` alone.
    let shutdown = tokio::time::timeout(Duration::from_secs(10), idem::shutdown_signal()?);
    println!("consuming for 10 seconds, or until SIGTERM or Ctrl-C");
    let result = Consumer::new(source)
        .rules(Rules::new().permanent(|error| matches!(error, ReceiptError::NoAmount)))
        .run(json(send_receipt), shutdown)
        .await;
    engine.shutdown(Duration::from_secs(5)).await;
    Ok(result?)
}
