//! Remembers a reply that the engine has not seen yet.
//!
//! The engine tells overload from an outage by the replies that arrive while a request waits. It sees a reply only once
//! its call is polled, so a pool that is busy with rarely polled calls would look dead.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use idem_core::timing;
use tokio::time::Instant;

use super::admission::Priority;

/// When the latest reply arrived, unless a caller has read any reply since then.
///
/// Renewals are ignored, as they are by the engine. If only renewals get through, waiting longer does not help, because
/// it keeps their calls running.
#[derive(Debug, Default)]
pub(super) struct UnreadReply(Mutex<Option<Instant>>);

impl UnreadReply {
    /// Notes that a statement has succeeded. A reply that would have timed out a claim is no sign of progress.
    pub(super) fn on_arrival(&self, priority: Priority, latency: Duration, store_timeout: Duration) {
        if priority != Priority::Renewal && latency < timing::first_try(store_timeout) {
            *self.arrived_at() = Some(Instant::now());
        }
    }

    /// Notes that a caller has read a reply. From then on, the engine judges by whole requests, which can fail although
    /// their first statements succeed.
    pub(super) fn on_read(&self, priority: Priority) {
        if priority != Priority::Renewal {
            *self.arrived_at() = None;
        }
    }

    pub(super) fn has_arrived_since(&self, since: Instant) -> bool {
        *self.arrived_at() >= Some(since)
    }

    fn arrived_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn a_reply_counts_for_requests_that_were_waiting_until_one_is_read() {
        let unread = UnreadReply::default();
        let queued_at = Instant::now();
        unread.on_arrival(Priority::Claim, TIMEOUT / 3, TIMEOUT);
        unread.on_read(Priority::Renewal);
        assert!(unread.has_arrived_since(queued_at));
        assert!(!unread.has_arrived_since(Instant::now() + TIMEOUT));
        unread.on_read(Priority::Normal);
        assert!(!unread.has_arrived_since(queued_at));
    }

    #[test]
    fn renewals_and_slow_replies_do_not_count() {
        let unread = UnreadReply::default();
        let queued_at = Instant::now();
        unread.on_arrival(Priority::Renewal, Duration::ZERO, TIMEOUT);
        unread.on_arrival(Priority::Claim, TIMEOUT / 2, TIMEOUT);
        assert!(!unread.has_arrived_since(queued_at));
    }
}
