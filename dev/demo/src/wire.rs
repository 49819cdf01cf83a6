//! The messages between the broker and a worker, which are JSON lines on the worker's standard input and output.

use std::fmt;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use crate::charge::{Order, Receipt};
use crate::gateway::{Faults, Point};

/// From the broker to a worker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Charge this order.
    Deliver(Delivery),
    /// Resume a charge that an injected fault has paused.
    Resume,
}

/// One delivery of an order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) order: Order,
    pub(crate) faults: Faults,
    pub(crate) at_most_once: bool,
}

/// From a worker to the broker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Report {
    /// Ready for deliveries.
    Ready,
    /// The body is running, but the side effect has not happened yet.
    Charging,
    /// The side effect is in the ledger, and has been synced to disk.
    Charged,
    /// How the delivery ended.
    Answer(Answer),
    /// The worker's final message, which contains all its metrics in Prometheus's text format. A killed worker does not
    /// send it.
    Metrics(String),
}

impl From<Point> for Report {
    fn from(point: Point) -> Self {
        match point {
            Point::BeforeEffect => Self::Charging,
            Point::AfterEffect => Self::Charged,
        }
    }
}

/// How one delivery ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Executed {
        receipt: Receipt,
        attempt: u32,
    },
    Replayed {
        receipt: Receipt,
        attempt: u32,
    },
    /// Another call for this order is in flight (HTTP 409).
    Conflict {
        retry_after_ms: u64,
    },
    /// This order ID was already used with different arguments (HTTP 422).
    Mismatch,
    /// An earlier attempt may have charged, and the order is blocked (HTTP 409).
    Blocked,
    Declined,
    /// Any other error. The order should be redelivered if `retryable` is true.
    Failed {
        error: String,
        retryable: bool,
    },
}

/// Writes a message to the broker immediately, as one complete line.
pub(crate) fn send_report(report: &Report) {
    let Ok(line) = serde_json::to_string(report) else { return };
    // The write fails if the broker has exited. Standard input is then closed too, which stops this process.
    let _ = writeln!(io::stdout().lock(), "{line}");
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Executed { attempt, .. } => write!(f, "charged (attempt {attempt})"),
            Self::Replayed { receipt, .. } => write!(f, "replayed the receipt of worker {}", receipt.charged_by),
            Self::Conflict { retry_after_ms } => write!(f, "conflict (409), retry in {retry_after_ms} ms"),
            Self::Mismatch => f.write_str("mismatch (422): this order ID was used with different arguments"),
            Self::Blocked => f.write_str("unknown outcome (409): the order may have been charged, so it is blocked"),
            Self::Declined => f.write_str("declined: nothing was charged"),
            Self::Failed { error, .. } => write!(f, "failed: {error}"),
        }
    }
}
