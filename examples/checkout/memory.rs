//! Stands in for `postgres.rs`, so that the example runs without a server.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::db::{Db, Order, Return};
use super::error::ShopError;
use super::payment::{Payment, Refund};

pub(crate) const INITIAL_STOCK: i64 = 100;

#[derive(Default)]
pub(crate) struct Memory(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    orders: BTreeMap<String, Order>,
    /// Stands in for the column `reserved_at`, which only the database's clock reads.
    holds: BTreeMap<String, Instant>,
    returns: BTreeMap<Return, ReturnStatus>,
    refunds: BTreeMap<String, Refund>,
    reserved: i64,
    shipments: i64,
}

#[derive(Clone, Copy, PartialEq)]
enum ReturnStatus {
    Open { since: Instant },
    Closed,
    Flagged,
}

impl ReturnStatus {
    /// Returns `None` unless the return is open.
    fn age(self) -> Option<Duration> {
        if let Self::Open { since } = self { Some(since.elapsed()) } else { None }
    }
}

impl Tables {
    fn order(&mut self, id: &str) -> Result<&mut Order, ShopError> {
        self.orders.get_mut(id).ok_or(ShopError::NotFound)
    }
}

#[async_trait]
impl Db for Memory {
    async fn insert_order(&self, id: &str, cents: i64) -> Result<(), ShopError> {
        let order = Order { cents, ..Order::default() };
        self.0.lock().await.orders.insert(id.to_owned(), order);
        Ok(())
    }

    async fn order(&self, id: &str) -> Result<Order, ShopError> {
        self.0.lock().await.order(id).cloned()
    }

    async fn set_total(&self, id: &str, cents: i64) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let order = tables.order(id)?;
        if order.payment.is_some() {
            return Err(ShopError::Conflict);
        }
        order.cents = cents;
        Ok(())
    }

    async fn reserve(&self, id: &str, payment: &Payment) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let is_sold_out = tables.reserved == INITIAL_STOCK;
        let order = tables.order(id)?;
        if order.payment.is_some() || order.cents != payment.cents {
            return Err(ShopError::Conflict);
        }
        if is_sold_out {
            return Err(ShopError::OutOfStock);
        }
        order.payment = Some(payment.id.clone());
        tables.holds.insert(id.to_owned(), Instant::now());
        tables.reserved += 1;
        Ok(())
    }

    async fn release(&self, id: &str, payment: &str) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let order = tables.order(id)?;
        if order.payment.as_deref() == Some(payment) {
            order.payment = None;
            tables.reserved -= 1;
        }
        Ok(())
    }

    async fn extend_hold(&self, id: &str) -> Result<(), ShopError> {
        self.0.lock().await.holds.insert(id.to_owned(), Instant::now());
        Ok(())
    }

    async fn is_expired(&self, id: &str, hold: Duration) -> Result<bool, ShopError> {
        let tables = self.0.lock().await;
        Ok(tables.holds.get(id).is_some_and(|since| since.elapsed() >= hold))
    }

    async fn mark_paid(&self, id: &str, payment: &Payment) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let order = tables.order(id)?;
        if order.payment.as_ref() == Some(&payment.id) && order.paid_cents.is_none() {
            order.paid_cents = Some(payment.cents);
            // Fulfilment goes here, and runs once.
            tables.shipments += 1;
        }
        Ok(())
    }

    async fn mark_mailed(&self, id: &str) -> Result<(), ShopError> {
        self.0.lock().await.order(id)?.is_mailed = true;
        Ok(())
    }

    async fn unsettled_orders(&self) -> Result<Vec<String>, ShopError> {
        let tables = self.0.lock().await;
        let is_unsettled = |order: &Order| order.payment.is_some() && !order.is_mailed;
        let unsettled = tables.orders.iter().filter(|(_, order)| is_unsettled(order));
        Ok(unsettled.map(|(id, _)| id.clone()).collect())
    }

    async fn insert_return(&self, row: &Return) -> Result<(), ShopError> {
        let returns = &mut self.0.lock().await.returns;
        let has_key = |it: &&Return| it.payment == row.payment && it.number == row.number;
        if returns.keys().filter(has_key).any(|it| it.cents != row.cents) {
            return Err(ShopError::OtherAmount);
        }
        let open = ReturnStatus::Open { since: Instant::now() };
        let status = *returns.entry(row.clone()).or_insert(open);
        if status == ReturnStatus::Flagged { Err(ShopError::Refused) } else { Ok(()) }
    }

    async fn close_return(&self, row: &Return) -> Result<(), ShopError> {
        self.0.lock().await.returns.insert(row.clone(), ReturnStatus::Closed);
        Ok(())
    }

    async fn flag_return(&self, row: &Return) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        if let Some(status @ ReturnStatus::Open { .. }) = tables.returns.get_mut(row) {
            *status = ReturnStatus::Flagged;
        }
        Ok(())
    }

    async fn open_returns(&self) -> Result<Vec<Return>, ShopError> {
        let tables = self.0.lock().await;
        let open = tables.returns.iter().filter(|(_, status)| status.age().is_some());
        Ok(open.map(|(row, _)| row.clone()).collect())
    }

    async fn age_of_oldest_open_return(&self) -> Result<Duration, ShopError> {
        let tables = self.0.lock().await;
        let ages = tables.returns.values().filter_map(|status| status.age());
        Ok(ages.max().unwrap_or_default())
    }

    async fn record_refund(&self, refund: &Refund) -> Result<(), ShopError> {
        let mut tables = self.0.lock().await;
        let row =
            tables.refunds.entry(refund.id.clone()).or_insert_with(|| refund.clone());
        row.status = row.status.max(refund.status);
        Ok(())
    }

    async fn refunds(&self, id: &str) -> Result<Vec<Refund>, ShopError> {
        let tables = self.0.lock().await;
        let payment = tables.orders.get(id).and_then(|order| order.payment.as_ref());
        let refunds = tables.refunds.values().filter(|it| Some(&it.payment) == payment);
        Ok(refunds.cloned().collect())
    }

    async fn stock(&self) -> Result<i64, ShopError> {
        Ok(INITIAL_STOCK - self.0.lock().await.reserved)
    }

    async fn shipments(&self) -> Result<i64, ShopError> {
        Ok(self.0.lock().await.shipments)
    }
}
