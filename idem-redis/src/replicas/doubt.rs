//! Tracks the replicas that have left while they were in sync. Their primary cannot tell a crash from a promotion.
//!
//! Replicas are told apart by their addresses, because another one can take the place of the one that was promoted.

use std::time::{Duration, Instant};

use idem_core::timing::{DESERTED_WAIT, REPLICA_WAIT};

use super::listed::Listed;

#[derive(Clone)]
pub(super) struct Doubt {
    /// When a planned failover would have become visible, if the primary still has a replica.
    until: Instant,
    /// The replicas that were in sync before. The doubt is settled once all of them are connected again.
    addresses: Vec<String>,
}

impl Doubt {
    /// Returns the doubt that arises if a replica that was in sync `earlier` is no longer `listed`. The two lists are
    /// `gap` apart.
    pub(super) fn about_departure(earlier: &Listed, listed: &Listed, gap: Duration, now: Instant) -> Option<Self> {
        if listed.includes(&earlier.in_sync) {
            return None;
        }
        // If the replica was replaced while nobody looked, it is enough to check that the address has not moved.
        let was_replaced_unseen = gap >= REPLICA_WAIT && listed.in_sync.len() >= earlier.in_sync.len();
        let until = if was_replaced_unseen { now } else { now + REPLICA_WAIT };
        Some(Self { until, addresses: earlier.in_sync.clone() })
    }

    /// Adds the replicas of an `earlier` doubt that is still running. The return of one replica must not settle the
    /// doubt about another that has left just before it.
    pub(super) fn joined_with(mut self, earlier: Option<Self>, now: Instant) -> Self {
        if let Some(mut running) = earlier.filter(|doubt| now < doubt.until) {
            running.addresses.retain(|address| !self.addresses.contains(address));
            self.addresses.append(&mut running.addresses);
        }
        self
    }

    pub(super) fn is_settled_by(&self, listed: &Listed) -> bool {
        listed.includes(&self.addresses)
    }

    /// Returns when a planned failover would have become visible.
    pub(super) fn end(&self, listed: &Listed) -> Instant {
        // Replicas seldom fail together, but a failover takes all of them to the new primary.
        let is_deserted = self.addresses.len() > 1 && listed.connected == 0;
        if is_deserted { self.until + DESERTED_WAIT.saturating_sub(REPLICA_WAIT) } else { self.until }
    }

    /// Returns the replicas that are not `listed`, and have the port that Sentinel needs to promote them.
    pub(super) fn promotable_missing<'a>(&'a self, listed: &'a Listed) -> impl Iterator<Item = &'a str> {
        let missing = self.addresses.iter().filter(|address| !listed.addresses.contains(address));
        missing.map(String::as_str).filter(|address| !address.ends_with(":0"))
    }
}
