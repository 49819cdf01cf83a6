//! The outcome of one call, on any side of a comparison.

use std::time::Duration;

use crate::effect;
use crate::failure::Failure;

/// What a call came to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Executed or replayed.
    Result(String),
    /// Another call with this key is running.
    Conflict(Duration),
}

pub(crate) fn expect_result(order: &str, answer: &Answer) -> Result<(), Failure> {
    match answer {
        Answer::Result(result) if effect::is_receipt(result, order) => Ok(()),
        Answer::Result(result) => Err(format!("a wrong result of {} bytes", result.len()).into()),
        conflict @ Answer::Conflict(_) => Err(format!("not the result but {conflict:?}").into()),
    }
}
