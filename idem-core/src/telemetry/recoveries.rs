//! The metrics of an operation whose retries settle its unknown outcomes, so that it needs no operator.

use std::borrow::Cow;
use std::time::Duration;

use crate::metrics::facade::{Counter, Gauge, counter, gauge};
use crate::metrics::{RECOVERY_RERUNS, RECOVERY_WAIT_SECONDS, STUCK_RECOVERIES};

/// A recovery that fails counts as stuck from this attempt on. A timeout that hides a saved 500 takes three attempts.
const STUCK_ATTEMPT: u32 = 5;

pub(crate) struct Recoveries {
    wait: Gauge,
    reruns: Counter,
    stuck: Counter,
}

impl Recoveries {
    /// Other operations don't register these.
    pub(super) const COUNTERS: [&str; 2] = [RECOVERY_RERUNS, STUCK_RECOVERIES];

    pub(super) fn register(operation: Cow<'static, str>) -> Self {
        let labels = [("operation", operation)];
        Self {
            reruns: counter(RECOVERY_RERUNS, &labels),
            stuck: counter(STUCK_RECOVERIES, &labels),
            wait: gauge(RECOVERY_WAIT_SECONDS, &labels),
        }
    }

    pub(super) fn set_wait(&self, wait: Duration) {
        self.wait.set(wait.as_secs_f64());
    }

    /// Notes that a recovery has left the outcome unknown in the given `attempt`.
    pub(crate) fn on_unsettled(&self, attempt: u32) {
        if attempt >= STUCK_ATTEMPT {
            self.stuck.increment(1);
        }
    }

    /// Notes that a recovery has ended without an outcome. Its claim may be withdrawn, in which case neither the attempt
    /// count nor the record's age would ever reveal that this keeps happening.
    pub(crate) fn on_abandoned(&self) {
        self.stuck.increment(1);
    }

    pub(crate) fn on_rerun(&self) {
        self.reruns.increment(1);
    }
}
