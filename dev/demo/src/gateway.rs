//! A simulated payment gateway. For each delivery, a scenario can make it decline the card, add latency or pause.
//!
//! A real gateway would be an HTTP client. The broker can pause this one at two points, which makes the timing of the
//! demo's crashes deterministic.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::ledger::{Entry, Ledger};

/// The faults that are injected into the gateway during one delivery. They are not part of the order, because a
/// duplicate of the same logical request can encounter different conditions.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Faults {
    /// The point at which the charge pauses until it is resumed, which may never happen.
    pub(crate) pause: Option<Point>,
    /// Whether the card is declined.
    pub(crate) decline: bool,
    /// The gateway's latency, which is added both before and after the side effect.
    pub(crate) latency_ms: u64,
}

/// A point just before or after the side effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Point {
    BeforeEffect,
    /// The side effect is on disk, but its result is not yet stored in Redis.
    AfterEffect,
}

/// Why the gateway did not charge.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GatewayError {
    #[error("the card was declined")]
    Declined,
    #[error("the ledger cannot be written")]
    Ledger(#[from] io::Error),
}

/// The gateway during one delivery.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) ledger: Ledger,
    pub(crate) faults: Faults,
    pub(crate) resume: Arc<Notify>,
    /// Called when a charge reaches a point, before any latency or pause there.
    pub(crate) on_reach: fn(Point),
}

impl Gateway {
    /// Makes the charge by appending `entry` to the ledger.
    pub(crate) async fn charge(&self, entry: Entry) -> Result<(), GatewayError> {
        self.reach(Point::BeforeEffect).await;
        if self.faults.decline {
            return Err(GatewayError::Declined);
        }
        self.ledger.append(&entry).await?;
        self.reach(Point::AfterEffect).await;
        Ok(())
    }

    async fn reach(&self, point: Point) {
        (self.on_reach)(point);
        tokio::time::sleep(Duration::from_millis(self.faults.latency_ms)).await;
        if self.faults.pause == Some(point) {
            self.resume.notified().await;
        }
    }
}
