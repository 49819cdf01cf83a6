//! What customers do.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::charges::{declined_charge, quick_charge, slow_charge};
use super::service::{Bank, mail_receipt, pay_out, quote};
use super::shop::Shop;
use crate::charge::Order;

/// A steady load in which nothing goes wrong that an alert is for.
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
            // After an outage the orders of that time do not come all at once.
            orders.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                orders.tick().await;
                let shop = Arc::clone(&shop);
                let kind = rand::random_range(0..100);
                tokio::spawn(async move { self.serve(&shop, kind).await });
            }
        });
    }

    fn sends_duplicates(self) -> bool {
        self.duplicates_until.is_none_or(|until| Instant::now() < until)
    }

    /// One order, of one kind in a hundred. Errors are in the metrics, which is what this is about.
    async fn serve(self, shop: &Shop, kind: u32) {
        let order = shop.order();
        match kind {
            0..55 => self.send(shop, &order, Sent::Charge).await,
            // Of charges one in twenty is declined at first.
            55..58 => {
                declined_charge(shop, &order).await;
                self.send(shop, &order, Sent::Charge).await;
            }
            // Two at a time: one of them is refused, and comes back.
            58..61 if self.sends_duplicates() => {
                tokio::join!(slow_charge(shop, &order, 30), slow_charge(shop, &order, 30));
                quick_charge(shop, &order).await;
            }
            61..75 => self.send(shop, &order, Sent::Payout).await,
            75..88 => self.send(shop, &order, Sent::Quote).await,
            _ if self.sends_duplicates() => {
                let took = Duration::from_millis(100);
                // The second one waits for the first one's answer.
                let _ = tokio::join!(mail_receipt(took, &order), mail_receipt(took, &order));
            }
            _ => drop(mail_receipt(Duration::ZERO, &order).await),
        }
    }

    /// Once, and then up to twice more.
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

/// What a customer sends.
#[derive(Debug, Clone, Copy)]
enum Sent {
    Charge,
    Payout,
    Quote,
}
