//! Payments and refunds, as the shop expects them from a provider's client.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone)]
pub(crate) struct Payment {
    pub(crate) id: String,
    pub(crate) cents: i64,
    pub(crate) status: Status,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Status {
    /// The payment is new, or its last card was declined.
    NeedsCard,
    /// The customer must approve the payment at this URL, as with 3-D Secure.
    NeedsApproval(String),
    Processing,
    Succeeded,
    Cancelled,
}

impl Payment {
    /// Returns whether the payment can still be confirmed or cancelled.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.status, Status::NeedsCard | Status::NeedsApproval(_))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Refund {
    pub(crate) id: String,
    pub(crate) payment: String,
    /// The shop's number, which a refund made in the provider's dashboard lacks.
    pub(crate) number: Option<i32>,
    pub(crate) cents: i64,
    pub(crate) status: RefundStatus,
}

/// A refund's status changes only in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RefundStatus {
    Pending,
    Succeeded,
    Failed,
}
