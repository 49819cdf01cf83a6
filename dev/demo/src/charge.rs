//! The service: a charge, with and without `at_most_once`.

use idem::{Attempt, Outcome, idempotent};
use serde::{Deserialize, Serialize};

use crate::gateway::{Gateway, GatewayError};
use crate::ledger::Entry;

/// An order to charge. The client generates its ID and sends the same one with every retry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) id: String,
    pub(crate) amount_cents: u64,
}

/// The result of a charge, which is replayed to duplicates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) order: String,
    pub(crate) amount_cents: u64,
    /// The ID of the process that made the charge. A replayed receipt still names the original process.
    pub(crate) charged_by: u32,
}

/// The error of a charge.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChargeError {
    /// The charge failed. The error is not stored, so the next delivery runs.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    /// The charge did not run, or its result cannot be returned.
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

/// Charges an order.
///
/// The first call for `order.id` runs the body, and duplicates receive its receipt. The gateway is not part of the
/// request, so it is skipped. Reusing an ID with a different amount fails with `Mismatch`.
#[idempotent(name = "payments.charge", key = order.id, skip(gateway))]
pub(crate) async fn charge(gateway: &Gateway, order: &Order) -> Result<Outcome<Receipt>, ChargeError> {
    charge_card(gateway, order).await
}

/// Like [`charge`], but blocks the order instead of charging again if an earlier attempt may have charged.
#[idempotent(name = "payments.charge_once", key = order.id, skip(gateway), at_most_once)]
pub(crate) async fn charge_once(gateway: &Gateway, order: &Order) -> Result<Outcome<Receipt>, ChargeError> {
    charge_card(gateway, order).await
}

async fn charge_card(gateway: &Gateway, order: &Order) -> Result<Outcome<Receipt>, ChargeError> {
    let attempt = Attempt::current();
    gateway
        .charge(Entry {
            order: order.id.clone(),
            amount_cents: order.amount_cents,
            attempt: attempt.number(),
            // A crashed attempt may have charged already. The demo charges again and flags the entry for an operator. A
            // real service would query the gateway with `recover`.
            takeover: attempt.is_takeover(),
            worker: std::process::id(),
        })
        .await?;
    let receipt = Receipt { order: order.id.clone(), amount_cents: order.amount_cents, charged_by: std::process::id() };
    Ok(receipt.into())
}
