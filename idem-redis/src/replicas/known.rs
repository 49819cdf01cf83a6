//! What the store knows about a primary's replicas, and how each new list of them changes that.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::awaited::Awaited;
use super::doubt::Doubt;
use super::listed::Listed;
use crate::info::Info;

/// A replica that has been gone for this long counts as removed.
pub(super) const REMOVED_AFTER: Duration = Duration::from_hours(1);

#[derive(Clone, Default)]
pub(crate) struct Known {
    pub(super) latest: Arc<Observation>,
    pub(super) awaited: Awaited,
    pub(super) doubt: Option<Doubt>,
    /// When any replica was last found to be gone.
    pub(super) last_departure: Option<Instant>,
}

/// A reply to `INFO replication`, the replicas in it, and when it arrived.
#[derive(Default)]
pub(super) struct Observation {
    pub(super) info: Info,
    pub(super) listed: Listed,
    pub(super) at: Option<Instant>,
}

impl Known {
    /// Returns the primary's latest `INFO replication`.
    pub(crate) fn info(&self) -> &Info {
        &self.latest.info
    }

    pub(crate) fn is_listed_since(&self, time: Instant) -> bool {
        self.latest.at >= Some(time)
    }

    /// Returns whether a replica has left so recently that the server's address may still move to it.
    pub(crate) fn has_recent_departure(&self, now: Instant) -> bool {
        self.last_departure.is_some_and(|at| now - at < REMOVED_AFTER)
    }

    /// Compares the replicas that are `listed` in `info` with the previous list.
    pub(super) fn observe(&mut self, info: Info, listed: Listed, now: Instant) {
        let earlier = mem::replace(&mut self.latest, Arc::new(Observation { info, listed, at: Some(now) }));
        self.update_doubt(&earlier, now);
        self.note_departure(&earlier.listed, now);
        self.forget_removed(now);
        self.await_newcomers(&earlier.listed);
        self.awaited.lower_to(self.latest.listed.responsive);
    }

    fn update_doubt(&mut self, earlier: &Observation, now: Instant) {
        let listed = &self.latest.listed;
        let unsettled = self.doubt.take().filter(|doubt| !doubt.is_settled_by(listed));
        let gap = earlier.at.map_or_default(|at| now - at);
        self.doubt = match Doubt::about_departure(&earlier.listed, listed, gap, now) {
            Some(new) => Some(new.joined_with(unsettled, now)),
            None => unsettled,
        };
    }

    fn note_departure(&mut self, earlier: &Listed, now: Instant) {
        if !self.latest.listed.includes(&earlier.addresses) {
            self.last_departure = Some(now);
        }
    }

    fn forget_removed(&mut self, now: Instant) {
        if !self.has_recent_departure(now) {
            self.awaited.expected = self.awaited.expected.min(self.latest.listed.connected);
        }
    }

    /// Awaits the replicas that have come into sync. One that was left out although it stayed in sync is slow, so it has
    /// to pass a trial instead.
    fn await_newcomers(&mut self, earlier: &Listed) {
        let Listed { in_sync, responsive, .. } = &self.latest.listed;
        if in_sync.len() > earlier.in_sync.len() && !self.awaited.is_refused {
            self.awaited.raise_to(in_sync.len().try_into().unwrap_or(*responsive));
        }
    }
}
