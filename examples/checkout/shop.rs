//! Pays an order: reserves its stock, charges the card, ships it and mails a receipt.
//!
//! An order has at most one payment object at the provider, which succeeds at most once.
//! The payment is replaced, its stock released and its cart changed only after the
//! provider has cancelled it. Every step checks the current state, so it is safe to
//! repeat.

use std::sync::Arc;
use std::time::Duration;

use idem::{Attempt, OnCrash, Policy, idempotent};
use serde::{Deserialize, Serialize};

use super::db::Db;
use super::error::ShopError;
use super::mailer::Mailer;
use super::payment::{Payment, Status};
use super::provider::Provider;

/// Opts out of an engine's `at_most_once`, under which a decline would block the order.
const REPEATABLE: Policy = Policy::inherit().on_crash(OnCrash::Rerun);

#[derive(Clone)]
pub(crate) struct Shop {
    pub(crate) db: Arc<dyn Db>,
    pub(crate) provider: Arc<Provider>,
    pub(crate) mailer: Arc<Mailer>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    payment: String,
    cents: i64,
}

impl Shop {
    pub(crate) fn new(db: impl Db + 'static) -> Self {
        Self { db: Arc::new(db), provider: Arc::default(), mailer: Arc::default() }
    }

    /// Returns the new order's ID. It is random, because a database that is restored or
    /// recreated would reuse sequential IDs, whose receipts idem still has.
    pub(crate) async fn create_order(&self, cents: i64) -> Result<String, ShopError> {
        let order = format!("{:032x}", rand::random::<u128>());
        self.db.insert_order(&order, cents).await?;
        Ok(order)
    }

    /// Changes the cart. Fails if the order is paid, or if its payment is processing.
    pub(crate) async fn change_total(
        &self,
        order: &str,
        cents: i64,
    ) -> Result<(), ShopError> {
        // Cancel an open payment, which could otherwise still charge the old total.
        self.settle(order, Duration::ZERO).await?;
        self.db.set_total(order, cents).await
    }

    #[idempotent(
        name = "orders.checkout",
        key = order,
        skip(card, cents), // a retry may have another card, or another cart
        policy = REPEATABLE,
        retention = "30d",
        lease = "10s",
        wait = "20s",  // for the first click of a double click, or for a crashed call
        detach, // finish even if the customer hangs up
    )]
    pub(crate) async fn checkout(
        &self,
        order: &str,
        card: &str,
        cents: i64, // the total that the customer has seen
    ) -> Result<Receipt, ShopError> {
        let mut payment = self.prepare_payment(order, cents).await?;
        if payment.is_open() {
            self.db.extend_hold(order).await?;
            payment = self.provider.confirm(&payment.id, card).await?;
        }
        self.record(order, &payment).await?;
        // Only `Ok` is stored, so everything short of a charge is an error.
        let Payment { id, cents, status } = payment;
        match status {
            Status::Succeeded => Ok(Receipt { payment: id, cents }),
            Status::NeedsCard => Err(ShopError::Declined),
            Status::NeedsApproval(url) => Err(ShopError::NeedsApproval(url)),
            Status::Processing => Err(ShopError::Processing),
            Status::Cancelled => Err(ShopError::Conflict),
        }
    }

    /// Returns the order's payment. Creates one and reserves the stock if necessary.
    async fn prepare_payment(
        &self,
        order: &str,
        cents: i64,
    ) -> Result<Payment, ShopError> {
        let row = self.db.order(order).await?;
        if row.cents != cents {
            return Err(ShopError::Conflict);
        }
        if let Some(id) = &row.payment {
            let payment = self.provider.payment(id).await?;
            if payment.status != Status::Cancelled {
                return Ok(payment);
            }
            self.db.release(order, id).await?;
        }
        // This moves no money, so a crash here only leaves an unused object.
        let payment = self.provider.create_payment(order, cents).await?;
        self.db.reserve(order, &payment).await?;
        Ok(payment)
    }

    /// Updates the order from its payment. This runs several times for most orders, so
    /// fulfilment belongs inside `mark_paid`.
    async fn record(&self, order: &str, payment: &Payment) -> Result<(), ShopError> {
        if payment.status == Status::Cancelled {
            self.db.release(order, &payment.id).await?;
        }
        if payment.status == Status::Succeeded {
            self.db.mark_paid(order, payment).await?;
            if let Err(error) = self.mail_receipt(order).await {
                tracing::warn!(%error, "the settling job will mail the receipt");
            }
        }
        Ok(())
    }

    #[idempotent(
        name = "orders.receipt",
        key = order,
        policy = REPEATABLE,
        retention = "30d",
        wait = "5s", // the checkout and the webhook often arrive together
        detach, // the customer can also hang up on the page after a challenge
    )]
    async fn mail_receipt(&self, order: &str) -> Result<(), ShopError> {
        // The order outlives idem's record of this call.
        if self.db.order(order).await?.is_mailed {
            return Ok(());
        }
        let key = Attempt::current().downstream_key("mailer");
        self.mailer.send_receipt(key, order).await?;
        self.db.mark_mailed(order).await
    }

    /// Catches up with the order's payment, and cancels it if it is open after `hold`.
    pub(crate) async fn settle(
        &self,
        order: &str,
        hold: Duration,
    ) -> Result<(), ShopError> {
        let row = self.db.order(order).await?;
        let Some(id) = &row.payment else { return Ok(()) };
        let mut payment = self.provider.payment(id).await?;
        if payment.is_open() && self.db.is_expired(order, hold).await? {
            payment = self.provider.cancel(id).await?;
        }
        self.record(order, &payment).await
    }

    /// Settles each order that has a payment but no receipt yet.
    pub(crate) async fn settle_orders(&self, hold: Duration) -> Result<(), ShopError> {
        for order in self.db.unsettled_orders().await? {
            if let Err(error) = self.settle(&order, hold).await {
                tracing::warn!(%error, "an order is left for the next run");
            }
        }
        Ok(())
    }
}
