//! Retries the requests that idem makes inside a body.
//!
//! If such a request fails, so does the body, which can block its key although it has had no side effect.

use std::sync::Arc;

use super::Engine;
use super::admission::Priority;
use super::request::{FIRST_PAUSE, LONGEST_PAUSE, Progress, Request};
use crate::clock::Instant;
use crate::error::Failure;
use crate::identity::Identity;
use crate::store::StoreError;
use crate::telemetry::instruments::Instruments;

/// A request is retried for this many store timeouts after its first failure.
const PATIENCE: u32 = 3;

impl Engine {
    /// Sends a body's `request` through admission control, and retries it. A failure is counted under the label `op`.
    pub(super) async fn request_as_owner<R: Request>(
        &self,
        op: &'static str,
        request: &R,
        identity: &Identity,
        instruments: &Arc<Instruments>,
    ) -> Result<R::Reply, Failure> {
        let limit = self.store().timeout();
        let send = |priority| async move {
            let reply = self.request(request, identity, priority, limit, instruments, &mut Progress::Unsent).await;
            reply.map_err(Failure::NoAnswer)
        };
        let reply = self.retry(send).await;
        if let Err(Failure::NoAnswer(error)) = &reply {
            instruments.store_error(op, error.kind().as_str());
        }
        reply
    }

    /// Repeats `send` after overload or an outage. It receives the priority of each try, and holds no slot in between.
    pub(crate) async fn retry<T, F>(&self, send: impl Fn(Priority) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut reply = send(Priority::Owner).await;
        // The first try may have waited long for its slot, which says nothing about how long an outage has lasted.
        let give_up_at = Instant::now() + self.store().timeout() * PATIENCE;
        let mut pause = FIRST_PAUSE;
        while reply.as_ref().is_err_and(is_transient) && Instant::now() < give_up_at {
            tokio::time::sleep(rand::random_range(pause / 2..=pause)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            reply = send(Priority::Retry).await;
        }
        reply
    }
}

fn is_transient(failure: &Failure) -> bool {
    let error = match failure {
        Failure::NoAnswer(error) => Some(error),
        Failure::NotDurable(cause) => cause.downcast_ref::<StoreError>(),
        _ => None,
    };
    error.is_some_and(|error| error.is_outage() || error.overload().is_some())
}
