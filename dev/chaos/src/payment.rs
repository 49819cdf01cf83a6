//! The payments of a run: their keys, what can happen to a request, and their time limits.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::journal::{SECOND, Time};

/// Payments are numbered from here, so that they can share the journal with the other keys.
pub(crate) const FIRST_KEY: u32 = 1_000_000_000;
/// How long a worker waits for the provider.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
/// How long after a call began the provider still accepts its refund, if the [scanning job](is_scanned) settles it.
///
/// The job assumes that its wait outlasts any request. A frozen worker or a slow host can outlast a few seconds, so
/// here the provider enforces the assumption. The other refunds don't need it.
pub(crate) const LIFETIME: Time = 3 * SECOND;
/// How old an attempt must be before the scanning job looks it up.
pub(crate) const AGE: Duration = Duration::from_micros((LIFETIME + SECOND).unsigned_abs());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Charge,
    Refund,
}

impl Operation {
    /// Returns `None` if `key` is not a payment.
    pub(crate) fn of(key: u32) -> Option<Self> {
        let index = key.checked_sub(FIRST_KEY)?;
        Some(if index.is_multiple_of(2) { Self::Charge } else { Self::Refund })
    }
}

/// Returns whether the scanning job settles a refund too, in a race with its `recover`.
pub(crate) fn is_scanned(key: u32) -> bool {
    key.is_multiple_of(3)
}

/// What happens if a call sends its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scenario {
    Succeed,
    /// The request succeeds, but the caller disconnects before it does.
    Disconnect,
    /// The request takes effect after its timeout.
    Late,
    /// The request takes effect after the wait of `recover_after` too.
    Stall,
    LoseReply,
    LoseRequest,
    Refuse,
    /// The provider responds with a 500, and moves no money.
    Fail,
    Unreachable,
}

impl Scenario {
    pub(crate) const ALL: [Self; 9] = [
        Self::Succeed,
        Self::Disconnect,
        Self::Late,
        Self::Stall,
        Self::LoseReply,
        Self::LoseRequest,
        Self::Refuse,
        Self::Fail,
        Self::Unreachable,
    ];

    /// Returns how long the request takes to reach the ledger.
    pub(crate) fn delay(self) -> Duration {
        match self {
            Self::Disconnect => Duration::from_millis(400),
            Self::Late => Duration::from_millis(2600),
            Self::Stall => Duration::from_secs(14),
            _ => Duration::ZERO,
        }
    }
}
