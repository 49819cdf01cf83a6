//! How much of a run the workers lost to a busy host.

use super::History;
use crate::fault::{Fault, Kind};
use crate::fleet::WORKERS;
use crate::journal::Time;

impl History {
    /// Returns the percentage of `duration` for which the average worker stalled, without the injected freezes.
    pub(crate) fn stalled_percent(&self, duration: Time) -> i64 {
        let mut stalled: Time = 0;
        let mut total: Time = 0;
        for worker in 0..WORKERS {
            let faults =
                |kind| self.faults.iter().filter(move |fault| fault.kind == kind && fault.reaches(worker, None));
            for stall in faults(Kind::Stall) {
                let frozen: Time = faults(Kind::FreezeWorker).map(|freeze| overlap(stall, freeze)).sum();
                stalled += stall.end - stall.start - frozen;
            }
            total += duration;
        }
        100 * stalled / total
    }
}

fn overlap(first: &Fault, second: &Fault) -> Time {
    let start = first.start.max(second.start);
    let end = first.end.min(second.end);
    (end - start).max(0)
}
