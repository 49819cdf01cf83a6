//! Charges with a chosen gateway behavior, whose results appear only in the metrics.

use super::shop::Shop;
use crate::charge::Order;
use crate::gateway::Faults;

const LATENCY_MS: u64 = 5;

/// Makes a charge that is slow enough for duplicates to find it in flight.
pub(super) async fn slow_charge(shop: &Shop, order: &Order, latency_ms: u64) {
    let _ = shop.charge(order, Faults { latency_ms, ..Faults::default() }).await;
}

pub(super) async fn declined_charge(shop: &Shop, order: &Order) {
    let _ = shop.charge(order, Faults { latency_ms: LATENCY_MS, decline: true, ..Faults::default() }).await;
}

pub(super) async fn quick_charge(shop: &Shop, order: &Order) {
    slow_charge(shop, order, LATENCY_MS).await;
}
