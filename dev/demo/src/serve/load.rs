//! Simulated customer traffic.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::charges::{declined_charge, quick_charge, slow_charge};
use super::service::{Bank, mail_receipt, pay_out, quote};
use super::shop::Shop;
use crate::charge::Order;

/// A steady, healthy load that triggers no alert.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    /// Orders per second.
    pub(super) rate: u32,
    /// When senders stop sending duplicates.
    pub(super) duplicates_until: Option<Instant>,
}

impl Load {
    pub(super) fn start(self, shop: &Arc<Shop>) {
        let shop = Arc::clone(shop);
        tokio::spawn(async move {
            let mut orders = interval(Duration::from_secs(1) / self.rate);
            // Skip the orders that were missed during an outage, so that they do not arrive in a burst.
            orders.set_missed_tick_behavior(MissedTickBehavior::Skip);
            let mut kind = 0;
            loop {
                orders.tick().await;
                let shop = Arc::clone(&shop);
                // This visits every kind and spreads them evenly. Random ones can cluster until an alert fires.
                kind = (kind + 37) % 100;
                tokio::spawn(async move { self.serve(&shop, kind).await });
            }
        });
    }

    fn sends_duplicates(self) -> bool {
        self.duplicates_until.is_none_or(|until| Instant::now() < until)
    }

    /// Handles one order, whose type is selected by `kind` in `0..100`. Errors are ignored, because the metrics record
    /// them, and the load exists only to produce metrics.
    async fn serve(self, shop: &Shop, kind: u32) {
        let order = shop.order();
        match kind {
            0..55 => self.send(shop, &order, Sent::Charge).await,
            // One charge in twenty is declined on its first attempt.
            55..58 => {
                declined_charge(shop, &order).await;
                self.send(shop, &order, Sent::Charge).await;
            }
            // Two calls run concurrently, so one of them fails with `InFlight` and is retried.
            58..61 if self.sends_duplicates() => {
                tokio::join!(slow_charge(shop, &order, 30), slow_charge(shop, &order, 30));
                quick_charge(shop, &order).await;
            }
            61..75 => self.send(shop, &order, Sent::Payout).await,
            75..88 => self.send(shop, &order, Sent::Quote).await,
            _ if self.sends_duplicates() => {
                let took = Duration::from_millis(100);
                // The second call waits for the result of the first.
                let _ = tokio::join!(mail_receipt(took, &order), mail_receipt(took, &order));
            }
            _ => drop(mail_receipt(Duration::ZERO, &order).await),
        }
    }

    /// Sends a request, followed by up to two duplicates.
    async fn send(self, shop: &Shop, order: &Order, sent: Sent) {
        let duplicates = if self.sends_duplicates() { rand::random_range(0..=2) } else { 0 };
        for delivery in 0..=duplicates {
            if delivery > 0 {
                sleep(Duration::from_millis(rand::random_range(1..500))).await;
            }
            match sent {
                Sent::Charge => quick_charge(shop, order).await,
                Sent::Payout => drop(pay_out(Bank::QUICK, order).await),
                Sent::Quote => drop(quote(order).await),
            }
        }
    }
}

/// The type of a customer's request.
#[derive(Debug, Clone, Copy)]
enum Sent {
    Charge,
    Payout,
    Quote,
}
