//! The outcome of one call, on any side of a comparison.

use std::time::Duration;

use crate::effect;
use crate::failure::Failure;

/// The outcome of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Executed or replayed.
    Result(String),
    /// Another call with this key is running.
    Conflict(Duration),
}

pub(crate) fn expect_result(order: &str, outcome: &Outcome) -> Result<(), Failure> {
    match outcome {
        Outcome::Result(result) if effect::is_receipt(result, order) => Ok(()),
        Outcome::Result(result) => Err(format!("a call returned a wrong result of {} bytes", result.len()).into()),
        conflict @ Outcome::Conflict(_) => Err(format!("expected the result, got {conflict:?}").into()),
    }
}
