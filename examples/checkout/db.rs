//! Stands in for your database. Each method is one transaction, and is safe to repeat.

use std::collections::BTreeMap;

use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::error::ShopError;

/// The shop sells one product, and each order takes one.
pub(crate) const INITIAL_STOCK: u32 = 100;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Order {
    pub(crate) cents: u64,
    /// The order holds its stock for as long as it has a payment.
    pub(crate) payment: Option<String>,
    #[serde(skip)]
    pub(crate) reserved_at: Instant,
    pub(crate) paid_cents: Option<u64>,
    pub(crate) is_mailed: bool,
    /// The refunded amounts, by refund number.
    pub(crate) refunds: BTreeMap<u32, u64>,
}

#[derive(Default)]
pub(crate) struct Db(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    orders: BTreeMap<String, Order>,
    reserved: u32,
}

impl Tables {
    fn order(&mut self, id: &str) -> Result<&mut Order, ShopError> {
        self.orders.get_mut(id).ok_or(ShopError::NotFound)
    }
}

impl Db {
    /// Returns the new order's ID. It is random, because a database that is restored or
    /// recreated would reuse sequential IDs, whose receipts idem still has.
    pub(crate) async fn create_order(&self, cents: u64) -> String {
        let id = format!("{:032x}", rand::random::<u128>());
        let order = Order {
            cents,
            payment: None,
            reserved_at: Instant::now(),
            paid_cents: None,
            is_mailed: false,
            refunds: BTreeMap::new(),
        };
        self.0.lock().await.orders.insert(id.clone(), order);
        id
    }

    pub(crate) async fn order(&self, id: &str) -> Result<Order, ShopError> {
        self.0.lock().await.order(id).cloned()
    }

    pub(crate) async fn stock(&self) -> u32 {
        INITIAL_STOCK - self.0.lock().await.reserved
    }

    /// Lowers the total of an unpaid order, as a coupon does.
    pub(crate) async fn discount(&self, id: &str, cents: u64) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let order = tables.order(id)?;
        if order.paid_cents.is_some() || cents > order.cents {
            return Err(ShopError::Conflict);
        }
        order.cents = cents;
        Ok(())
    }

    /// Sets the payment and takes the stock, `WHERE payment IS NULL`. Fails otherwise.
    pub(crate) async fn reserve(&self, id: &str, payment: &str) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        if tables.reserved == INITIAL_STOCK {
            return Err(ShopError::OutOfStock);
        }
        let order = tables.order(id)?;
        if order.payment.is_some() {
            return Err(ShopError::Conflict);
        }
        order.payment = Some(payment.to_owned());
        order.reserved_at = Instant::now();
        tables.reserved += 1;
        Ok(())
    }

    /// Clears the payment and returns the stock, `WHERE payment = $payment`.
    pub(crate) async fn release(&self, id: &str, payment: &str) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let order = tables.order(id)?;
        if order.payment.as_deref() == Some(payment) {
            order.payment = None;
            tables.reserved -= 1;
        }
        Ok(())
    }

    /// Gives the customer the whole hold again, for example to approve a challenge.
    pub(crate) async fn extend_hold(&self, id: &str) -> Result<(), ShopError> {
        self.0.lock().await.order(id)?.reserved_at = Instant::now();
        Ok(())
    }

    pub(crate) async fn mark_paid(&self, id: &str, cents: u64) -> Result<(), ShopError> {
        self.0.lock().await.order(id)?.paid_cents = Some(cents);
        Ok(())
    }

    pub(crate) async fn mark_mailed(&self, id: &str) -> Result<(), ShopError> {
        self.0.lock().await.order(id)?.is_mailed = true;
        Ok(())
    }

    /// Returns the orders `WHERE payment IS NOT NULL AND NOT is_mailed`.
    pub(crate) async fn unsettled_orders(&self) -> Result<Vec<String>, ShopError> {
        let tables = self.0.lock().await;
        let is_unsettled = |order: &Order| order.payment.is_some() && !order.is_mailed;
        let unsettled = tables.orders.iter().filter(|(_, order)| is_unsettled(order));
        Ok(unsettled.map(|(id, _)| id.clone()).collect())
    }

    /// Inserts the refund, `ON CONFLICT DO NOTHING`.
    pub(crate) async fn record_refund(
        &self,
        payment: &str,
        number: u32,
        cents: u64,
    ) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let mut orders = tables.orders.values_mut();
        let order = orders.find(|order| order.payment.as_deref() == Some(payment));
        order.ok_or(ShopError::NotFound)?.refunds.entry(number).or_insert(cents);
        Ok(())
    }
}
