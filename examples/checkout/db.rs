//! What the shop needs from its database. Each method is one transaction.
//!
//! The checkout, the webhook, the job and a change to the cart can all work on an order
//! at the same time, so each write checks its own condition.

use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;

use super::error::ShopError;
use super::payment::{Payment, Refund};

/// The shop sells one product, and each order takes one.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Order {
    pub(crate) cents: i64,
    /// While the order has a payment, it holds its stock and its cart cannot change.
    pub(crate) payment: Option<String>,
    pub(crate) paid_cents: Option<i64>,
    pub(crate) is_mailed: bool,
}

/// The reason for a refund. It is open until the provider has accepted or refused that.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Return {
    pub(crate) payment: String,
    pub(crate) number: i32,
    pub(crate) cents: i64,
}

#[async_trait]
pub(crate) trait Db: Send + Sync {
    async fn insert_order(&self, id: &str, cents: i64) -> Result<(), ShopError>;

    async fn order(&self, id: &str) -> Result<Order, ShopError>;

    /// Changes the cart. Fails with `Conflict` if the order has a payment. After `settle`,
    /// that one has succeeded, is processing, or belongs to a checkout that has just begun.
    async fn set_total(&self, id: &str, cents: i64) -> Result<(), ShopError>;

    /// Sets the payment and takes the stock. Fails with `Conflict` if the order has a
    /// payment, or if its total is no longer the payment's amount.
    async fn reserve(&self, id: &str, payment: &Payment) -> Result<(), ShopError>;

    /// Clears the payment and returns the stock, if the order still has this payment.
    /// Otherwise a second caller would return the stock again, and a late one would detach
    /// a newer payment, which could then succeed unnoticed.
    async fn release(&self, id: &str, payment: &str) -> Result<(), ShopError>;

    /// Gives the customer the whole hold again, for example to approve a challenge.
    async fn extend_hold(&self, id: &str) -> Result<(), ShopError>;

    /// Returns whether `hold` has passed since `reserve` or `extend_hold`.
    async fn is_expired(&self, id: &str, hold: Duration) -> Result<bool, ShopError>;

    /// Marks the order as paid and fulfils it, if it is unpaid and has this payment.
    async fn mark_paid(&self, id: &str, payment: &Payment) -> Result<(), ShopError>;

    async fn mark_mailed(&self, id: &str) -> Result<(), ShopError>;

    /// Returns the orders that have a payment but no receipt.
    async fn unsettled_orders(&self) -> Result<Vec<String>, ShopError>;

    /// Inserts an open return, unless it exists. Fails with `OtherAmount` if the stored
    /// one has another amount, and with `Refused` if it is flagged.
    async fn insert_return(&self, row: &Return) -> Result<(), ShopError>;

    /// Notes that the provider has accepted the return's refund.
    async fn close_return(&self, row: &Return) -> Result<(), ShopError>;

    /// Notes that the provider has refused the refund, if the return is still open.
    async fn flag_return(&self, row: &Return) -> Result<(), ShopError>;

    /// Lists the returns that are neither closed nor flagged.
    async fn open_returns(&self) -> Result<Vec<Return>, ShopError>;

    /// Returns zero if no return is open.
    async fn age_of_oldest_open_return(&self) -> Result<Duration, ShopError>;

    /// Inserts the refund, or advances its status. A status never goes back, because the
    /// caller may have read it before another caller recorded a newer one.
    async fn record_refund(&self, refund: &Refund) -> Result<(), ShopError>;

    /// Returns the refunds of an order, sorted by their IDs.
    async fn refunds(&self, id: &str) -> Result<Vec<Refund>, ShopError>;

    async fn stock(&self) -> Result<i64, ShopError>;

    async fn shipments(&self) -> Result<i64, ShopError>;
}
