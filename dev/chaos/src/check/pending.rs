//! Checks that a live worker delivers the write that ends its claim: a result, a release or a withdrawal.
//!
//! An outage only delays such a write. It is lost if its worker dies, if the store loses it, or if a duplicate takes
//! over first.

use super::{Execution, History, RECONNECT, has_ended, interrupts};
use crate::fault::{Fault, Harm, Kind};
use crate::journal::{CallId, Event, Reply, SECOND, Step, Time};

/// How long a connected worker may take to deliver a pending write. This allows for a timeout, a backoff and a retry.
const DELIVERY: Time = 3 * SECOND;

impl History {
    /// Returns whether the result of `of`, which was taken over, should have been stored before any duplicate arrived.
    pub(super) fn is_dropped(&self, of: &Execution, events: &[Event]) -> bool {
        let Some(finished) = of.finished else { return false };
        let faults = self.interruptions(of.worker, of.call);
        let delivered = delivered_by(&faults, finished);
        let is_lost = faults.iter().any(|fault| interrupts(fault, of.called, delivered) && loses_writes(fault));
        !is_lost && !has_rival(events, of.call, of.called + self.lease, delivered)
    }

    /// Finds a fault that could leave a claim behind, for a takeover that no side effect preceded.
    pub(super) fn unreleased_claim(&self, takeover: &Execution, events: &[Event]) -> Option<Kind> {
        let mut calls = events.iter().filter(|event| event.step == Step::Called && event.at <= takeover.effect);
        calls.find_map(|&Event { at, worker, call, .. }| {
            let end = events.iter().find(|event| event.call == call && has_ended(event));
            if end.is_some_and(|event| event.step == Step::Returned(Reply::Cancelled)) {
                return Some(Kind::Cancellation);
            }
            let ended = end.map_or(takeover.effect, |event| event.at);
            let faults = self.interruptions(worker, call);
            let delivered = delivered_by(&faults, ended);
            let is_overtaken = has_rival(events, call, at + self.lease, delivered);
            let reorders = |fault: &Fault| self.delays_claim(fault, ended);
            let mut faults = faults.iter().filter(|fault| interrupts(fault, at, delivered.min(takeover.effect)));
            faults.find(|fault| is_overtaken || loses_writes(fault) || reorders(fault)).map(|fault| fault.kind)
        })
    }

    /// Returns whether `fault` can hold back the claim of a call that `ended`, so that it arrives after its withdrawal.
    fn delays_claim(&self, fault: &Fault, ended: Time) -> bool {
        match fault.kind {
            Kind::Partition | Kind::FreezeServer => fault.start <= ended,
            // A backlogged runtime can starve the task that writes to a retired connection. The withdrawal is resent
            // for a lease, which covers a shorter stall.
            Kind::Stall => fault.end - fault.start > self.lease,
            _ => false,
        }
    }

    /// Returns the faults that can keep `worker` from the record of `call`, sorted by their start.
    fn interruptions(&self, worker: usize, call: CallId) -> Vec<&Fault> {
        let slot = self.slots.get(&call.key).copied();
        let mut faults: Vec<_> =
            self.faults.iter().filter(|fault| fault.harm != Harm::None && fault.reaches(worker, slot)).collect();
        faults.sort_by_key(|fault| fault.start);
        faults
    }
}

/// Returns when a write that is pending since `from` has had its first uninterrupted chance to reach the store.
fn delivered_by(faults: &[&Fault], from: Time) -> Time {
    let connected = faults.iter().fold(from, |since, fault| {
        if fault.start <= since + DELIVERY { since.max(fault.end + RECONNECT) } else { since }
    });
    connected + DELIVERY
}

fn loses_writes(fault: &Fault) -> bool {
    fault.kind == Kind::KillWorker || matches!(fault.harm, Harm::LosesUnreplicated | Harm::LosesAll)
}

/// Returns whether a call other than `owner` could have claimed the key between `expiry` and `until`.
fn has_rival(events: &[Event], owner: CallId, expiry: Time, until: Time) -> bool {
    // After any other reply, the call's claim may still be in flight.
    let is_settled = |event: &Event| match &event.step {
        Step::Returned(Reply::Declined) => true,
        Step::Returned(Reply::Failed(kind)) => kind == "conflict",
        _ => false,
    };
    let mut others =
        events.iter().filter(|event| event.step == Step::Called && event.call != owner && event.at <= until);
    others.any(|other| !events.iter().any(|event| event.call == other.call && event.at < expiry && is_settled(event)))
}
