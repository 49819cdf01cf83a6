//! Shares the store's connections so that new claims cannot starve running calls.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use idem_core::timing;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// One connection for each queue.
pub(super) const MIN_CONNECTIONS: usize = 3;

/// The right to use one connection, until it is dropped.
pub(super) type Permits = Vec<OwnedSemaphorePermit>;

/// Determines how many of the connections a request may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// A new claim may use three quarters of the connections, and always leaves at least two for other requests.
    Claim,
    /// A request about a provider key waits in the queue for claims, but has more time to pass the other queues. If
    /// renewals fill those, the running bodies can therefore still finish while new claims are shed.
    ProviderKey,
    /// Completions, releases and administrative requests may use all but one.
    Normal,
    /// A renewal may use any connection.
    Renewal,
}

impl Priority {
    /// Returns the index of the request's own queue.
    fn queue(self) -> usize {
        match self {
            Self::Claim | Self::ProviderKey => 0,
            Self::Normal => 1,
            Self::Renewal => 2,
        }
    }
}

/// Three FIFO queues. A request takes a permit from its own queue, and then from the queue of each higher priority. A
/// backlog therefore waits in its own queue, and at most one of its requests per connection can be ahead of a request
/// of higher priority.
#[derive(Debug)]
pub(super) struct Admission {
    queues: [Arc<Semaphore>; 3],
    /// The number of requests that wait for permits.
    waiting: watch::Sender<usize>,
}

impl Admission {
    pub(super) fn new(connections: usize) -> Self {
        let claims = connections - (connections / 4).max(2);
        let queues = [claims, connections - 1, connections].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { queues, waiting: watch::Sender::new(0) }
    }

    /// Completes once any request is waiting for permits.
    pub(super) async fn contended(&self) {
        let _ = self.waiting.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns the permits if the request does not have to wait.
    pub(super) fn try_admit(&self, priority: Priority) -> Option<Permits> {
        self.queues[priority.queue()..].iter().map(|queue| Arc::clone(queue).try_acquire_owned().ok()).collect()
    }

    /// Waits for the permits. Returns `None` if the request is shed, which depends on the time since `queued_at`.
    ///
    /// Await this in a task of its own, because a semaphore also assigns permits to a future that nobody polls.
    pub(super) async fn admit(
        &self,
        priority: Priority,
        queued_at: Instant,
        store_timeout: Duration,
    ) -> Option<Permits> {
        self.waiting.send_modify(|count| *count += 1);
        let _waiting = DropGuard::new(&self.waiting, |waiting| waiting.send_modify(|count| *count -= 1));
        let queues = &self.queues[priority.queue()..];
        // Shed a claim before the engine abandons it, which would have to release it in case it was written.
        let limit = match priority {
            Priority::Claim => timing::unsent(store_timeout),
            Priority::ProviderKey => timing::unsent_provider_key(store_timeout),
            Priority::Normal | Priority::Renewal => return Some(acquire_all(queues).await),
        };
        let admitted = timeout_at(queued_at + limit, async {
            // Under overload, a claim reaches the front of the first queue just before it times out. Give that queue a
            // shorter timeout, so that a claim which gets through still has time to pass the remaining queues.
            let mut permits =
                timeout_at(queued_at + timing::shed(store_timeout), acquire_all(&queues[..1])).await.ok()?;
            permits.extend(acquire_all(&queues[1..]).await);
            Some(permits)
        });
        admitted.await.ok()?
    }
}

async fn acquire_all(queues: &[Arc<Semaphore>]) -> Permits {
    let mut permits = Vec::new();
    for queue in queues {
        permits.push(Arc::clone(queue).acquire_owned().await.expect("the semaphore is never closed"));
    }
    permits
}
