//! Counts the crashes of redelivered messages, and stores that count in a copy.

use std::time::Duration;

use super::{RabbitMq, Receipt, convert, properties};
use crate::source::Delivery;

impl RabbitMq {
    /// Converts a delivery from the work queue. A source that republishes redeliveries counts their crashes itself.
    pub(super) fn accept(&self, delivery: lapin::message::Delivery) -> Delivery<Receipt> {
        let mut delivery = convert(delivery);
        if self.broker.link.reconnects() {
            delivery.crashes = properties::observed_crashes(&delivery.receipt.inner);
        }
        delivery
    }

    /// Republishes a redelivered message with its crash count in a header, where the count survives the next crash.
    /// Returns the delivery if it was not replaced with a copy.
    pub(super) async fn store_crashes(&self, mut delivery: Delivery<Receipt>) -> Option<Delivery<Receipt>> {
        let inner = &delivery.receipt.inner;
        // A source with only one connection avoids copies. Publishing during a resource alarm would block that
        // connection, and stall a consumer that was restarted to relieve the alarm. It copies only a message whose
        // delivery count was inflated in a delay queue, so that later crashes are counted exactly.
        let needs_copy = if self.broker.link.reconnects() { inner.redelivered } else { properties::is_inflated(inner) };
        if needs_copy {
            if self.broker.postpone(&delivery, Duration::ZERO, delivery.crashes).await.is_ok() {
                return None;
            }
            // Without a copy, only the broker's count can stop a fatal message.
            delivery.crashes = properties::reported_crashes(inner);
        }
        Some(delivery)
    }
}
