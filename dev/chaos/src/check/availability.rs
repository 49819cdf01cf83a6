//! Checks that while a fault affects one shard, calls to the others succeed.

use super::{History, RECONNECT};
use crate::fault::{Fault, Kind, Reach};
use crate::journal::{Event, Reply, SECOND, Step, Time};

/// How long a worker may take to catch up after a fault of its own.
const CATCH_UP: Time = 2 * SECOND;

impl History {
    /// Returns whether `event` is a store error during a fault of another shard, which no other fault explains.
    pub(super) fn is_collateral(&self, event: &Event, events: &[Event]) -> bool {
        let is_judged = matches!(event.step, Step::Returned(Reply::StoreError(_)));
        let Some(&slot) = self.slots.get(&event.call.key).filter(|_| is_judged) else { return false };
        let called = events.iter().find(|other| other.call == event.call).map_or(event.at, |first| first.at);
        let during = || self.faults.iter().filter(|it| it.start <= event.at && called <= it.end + RECONNECT + CATCH_UP);
        // One worker's stall shows that the host is overloaded, which can delay any server.
        let explains = |fault: &Fault| fault.kind == Kind::Stall || fault.reaches(event.worker, Some(slot));
        during().any(|fault| matches!(fault.reach, Reach::Slots(_))) && !during().any(explains)
    }
}
