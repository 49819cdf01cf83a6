//! The sides of the comparison.

use crate::baseline::Baseline;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::with_idem;

/// A way to run [`effect`](crate::effect::effect) once per key.
#[derive(Clone)]
pub(crate) enum Side {
    Idem,
    /// idem on an engine other than the installed one.
    On(idem::Engine),
    Baseline(Baseline),
}

impl Side {
    pub(crate) async fn call(&self, order: &str) -> Result<Outcome, Failure> {
        match self {
            Self::Idem => with_idem::call(order).await,
            Self::On(engine) => Box::pin(idem::with_engine(engine.clone(), with_idem::call(order))).await,
            Self::Baseline(baseline) => baseline.call(order).await,
        }
    }
}
