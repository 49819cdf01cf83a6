//! The sides of the comparison.

use crate::by_hand::ByHand;
use crate::failure::Failure;
use crate::outcome::Answer;
use crate::with_idem;

/// A way to run [`effect`](crate::effect::effect) once per key.
#[derive(Clone)]
pub(crate) enum Side {
    Idem,
    /// idem on an engine other than the installed one.
    On(idem::Engine),
    ByHand(ByHand),
}

impl Side {
    pub(crate) async fn call(&self, order: &str) -> Result<Answer, Failure> {
        match self {
            Self::Idem => with_idem::call(order).await,
            Self::On(engine) => Box::pin(idem::with_engine(engine.clone(), with_idem::call(order))).await,
            Self::ByHand(by_hand) => by_hand.call(order).await,
        }
    }
}
