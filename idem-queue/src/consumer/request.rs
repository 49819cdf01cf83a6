//! The calls to a source that the consumer makes one at a time.

use crate::error::QueueError;
use crate::source::{Delivery, Source};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Receive(usize),
    Pause,
    Stop,
}

impl Request {
    /// Returns a request for `count` messages, unless that is zero.
    pub(super) fn receive(count: usize) -> Option<Self> {
        (count > 0).then_some(Self::Receive(count))
    }

    pub(super) async fn send<S: Source>(self, source: &S) -> Result<(Self, Vec<Delivery<S::Receipt>>), QueueError> {
        let deliveries = match self {
            Self::Receive(max) => source.receive(max).await?,
            // These two are rare, and boxing them keeps the future small.
            Self::Pause => Box::pin(source.pause()).await?,
            Self::Stop => {
                Box::pin(source.stop()).await?;
                Vec::new()
            }
        };
        Ok((self, deliveries))
    }
}
