//! Counts what happened to a run's payments, which shows whether the checks had anything to find.

use serde::Serialize;

use crate::check::History;
use crate::journal::{CallId, Event, Reply, Step};
use crate::payment::Operation;
use crate::setup::Setup;

pub(super) const HEADER: &str = "setup               payments   keys  refused  late  orphaned  detached  blocked  \
    recovered  rejected  resent  settled  exhausted  repeated";

/// Each field counts keys, and a key can be in several of them.
#[derive(Debug, Default, Serialize)]
pub(super) struct Payments {
    keys: usize,
    refused: usize,
    /// Money moved after its call had failed.
    late: usize,
    /// Money moved for a call that never returned, because its worker was killed.
    orphaned: usize,
    /// A duplicate got the receipt of a call whose caller had disconnected.
    detached: usize,
    /// A call failed with `UnknownOutcome`.
    blocked: usize,
    /// `recover` or the job found the refund.
    recovered: usize,
    /// The job found no refund.
    rejected: usize,
    /// `recover` found no refund.
    resent: usize,
    /// The last call got a receipt.
    settled: usize,
    /// The last call failed with `Exhausted`.
    exhausted: usize,
    /// Money moved more than once, with or without an excuse.
    repeated: usize,
}

impl Payments {
    pub(super) fn count(history: &History, operation: Operation) -> Self {
        let mut counts = Self::default();
        for (&key, events) in &history.keys {
            if Operation::of(key) == Some(operation) {
                counts.add(events);
            }
        }
        counts
    }

    fn add(&mut self, events: &[Event]) {
        let has = |step: Step| events.iter().any(|event| event.step == step);
        let transfers: Vec<_> = events.iter().filter(|event| matches!(event.step, Step::Moved { .. })).collect();
        if let Some(transfer) = transfers.first() {
            match returned(events, transfer.call) {
                None => self.orphaned += 1,
                Some((end, Reply::Failed(_))) if end.at < transfer.at => self.late += 1,
                Some((_, Reply::Disconnected)) if has(Step::Returned(Reply::Paid { of: transfer.call })) => {
                    self.detached += 1;
                }
                Some(_) => {}
            }
        }
        let last_call = events.iter().rfind(|event| event.step == Step::Called);
        match last_call.and_then(|event| returned(events, event.call)) {
            Some((_, Reply::Paid { .. })) => self.settled += 1,
            Some((_, Reply::Exhausted)) => self.exhausted += 1,
            _ => {}
        }
        self.keys += 1;
        self.refused += usize::from(has(Step::Returned(Reply::Declined)));
        self.blocked += usize::from(has(Step::Returned(Reply::Blocked)));
        self.recovered += usize::from(has(Step::Recovered));
        self.rejected += usize::from(events.iter().any(|event| matches!(event.step, Step::Rejected { .. })));
        self.resent += usize::from(has(Step::FoundNothing));
        self.repeated += usize::from(transfers.len() > 1);
    }

    pub(super) fn row(&self, setup: Setup, name: &str) -> String {
        let Self {
            keys,
            refused,
            late,
            orphaned,
            detached,
            blocked,
            recovered,
            rejected,
            resent,
            settled,
            exhausted,
            repeated,
        } = self;
        format!(
            "{setup:<19} {name:<8} {keys:>6} {refused:>8} {late:>5} {orphaned:>9} {detached:>9} {blocked:>8} \
             {recovered:>10} {rejected:>9} {resent:>7} {settled:>8} {exhausted:>10} {repeated:>9}"
        )
    }
}

fn returned(events: &[Event], call: CallId) -> Option<(&Event, &Reply)> {
    events.iter().find_map(|event| match &event.step {
        Step::Returned(reply) if event.call == call => Some((event, reply)),
        _ => None,
    })
}
