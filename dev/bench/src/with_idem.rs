//! The contender that uses idem as an application would, through the attribute and the installed engine.

use idem::{ErrorKind, idempotent};

use crate::effect::effect;
use crate::failure::Failure;
use crate::outcome::Outcome;

#[idempotent(name = "bench.charge", key = order)]
pub(crate) async fn charge(order: &str, cents: u64) -> Result<String, idem::Error> {
    let _ = cents;
    Ok(effect(order).await)
}

pub(crate) async fn call(order: &str) -> Result<Outcome, Failure> {
    match charge(order, 4200).await {
        Ok(receipt) => Ok(Outcome::Result(receipt)),
        Err(error) if error.kind() == ErrorKind::InFlight => {
            Ok(Outcome::Conflict(error.retry_after().unwrap_or_default()))
        }
        Err(error) => Err(error.into()),
    }
}
