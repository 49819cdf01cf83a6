//! What the users of a service can rely on.
//!
//! A service is *below capacity* except during a burst: its endpoints use at most 30% of the store's capacity, and its
//! other batches start a call only when one has ended. A call is *near a fault* if it overlaps a stall or an outage, or
//! the `RECOVERY` that follows.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::Status;

use super::history::{Call, Ending, History, Role};
use super::service::{Protection, Service};

/// How long the engine may take to recover from a fault or a burst. It retries a write after at most one second.
const RECOVERY: Duration = Duration::from_secs(2);
/// How many violations of each check are shown.
const EXAMPLES: usize = 3;

/// A simulation that has ended.
pub(super) struct Run<'a> {
    service: &'a Service,
    history: &'a History,
    /// From the start of the first burst until all batches have ended, because any long queue prolongs refusals.
    overload: Option<Range<Duration>>,
}

/// Describes each check that the history breaks.
pub(super) fn broken(service: &Service, history: &History) -> Vec<String> {
    let run = Run::new(service, history);
    let checks = [
        ("no call fails below capacity without a fault", run.calls(Run::fails_without_cause)),
        ("a call that fails can be retried", run.calls(|_, call| call.error().is_some_and(|it| !it.is_retryable()))),
        ("no operation starves another", run.calls(Run::is_starved)),
        ("`RunUnprotected` runs calls while connections are refused", run.calls(Run::fails_closed)),
        ("no call runs unprotected without a fault", run.calls(Run::is_unprotected_without_cause)),
        ("no finished call repeats", run.calls(Run::repeats)),
        ("a call returns a result of its own key", run.calls(Run::returns_wrong_result)),
        ("a shutdown finishes within its limit", run.unfinished()),
        ("a clean shutdown leaves no claim whose body never ran", run.unused_claims()),
        ("a clean shutdown leaves every result stored", run.unstored_results()),
    ];
    let describe = |(check, violations): (&str, Vec<String>)| {
        let examples: Vec<_> = violations.iter().take(EXAMPLES).map(String::as_str).collect();
        format!("BROKEN: {check} ({} times)\n  {}", violations.len(), examples.join("\n  "))
    };
    checks.into_iter().filter(|(_, violations)| !violations.is_empty()).map(describe).collect()
}

impl<'a> Run<'a> {
    pub(super) fn new(service: &'a Service, history: &'a History) -> Self {
        let bursts = service.batches.iter().filter(|batch| batch.concurrency.is_none());
        let start = bursts.map(|burst| burst.start).min();
        let batch_calls = history.calls.iter().filter(|call| matches!(call.role, Role::Item | Role::Nested));
        let end = batch_calls.map(|call| call.ended).max();
        Self { service, history, overload: start.zip(end).map(|(start, end)| start..end) }
    }

    fn calls(&self, violates: impl Fn(&Self, &Call) -> bool) -> Vec<String> {
        self.history.calls.iter().filter(|call| violates(self, call)).map(Call::to_string).collect()
    }

    pub(super) fn is_near_fault(&self, call: &Call) -> bool {
        self.service.faults.periods().any(|fault| is_near(call, fault))
    }

    pub(super) fn is_near_burst(&self, call: &Call) -> bool {
        self.overload.as_ref().is_some_and(|overload| is_near(call, overload))
    }

    /// A burst may make endpoints miss their deadlines, and then get their calls refused. Batches just wait.
    fn may_be_refused(&self, call: &Call) -> bool {
        call.role == Role::Interactive && self.is_near_burst(call)
    }

    /// A shutdown refuses new and waiting calls, but not the nested calls of a running job.
    fn is_refused_by_shutdown(&self, call: &Call) -> bool {
        let is_refused = call.error().is_some_and(|error| error.kind() == ErrorKind::ShutDown);
        is_refused && call.ended >= self.service.shutdown.at && call.role != Role::Nested
    }

    fn fails_without_cause(&self, call: &Call) -> bool {
        let Some(error) = call.error() else { return false };
        match error.kind() {
            ErrorKind::ShutDown => !self.is_refused_by_shutdown(call),
            ErrorKind::InFlight => !self.is_near_fault(call) && !self.may_conflict(call),
            ErrorKind::Store(_) => !self.is_near_fault(call) && !self.may_be_refused(call),
            _ => true,
        }
    }

    /// Returns whether another call may hold the key, because it is running, was cancelled or has met a fault.
    fn may_conflict(&self, call: &Call) -> bool {
        let may_hold_key =
            |other: &Call| other.ended >= call.began || !other.has_returned() || self.is_near_fault(other);
        self.history.duplicates_of(call).any(may_hold_key)
    }

    /// Returns whether the call took longer than the allowance before any fault or burst could delay it. Every deadline
    /// is longer than the allowance, so this includes the calls that miss theirs.
    fn is_starved(&self, call: &Call) -> bool {
        let disturbances = self.service.faults.periods().chain(&self.overload).filter(|period| is_near(call, period));
        let undisturbed_until = disturbances.map(|period| period.start).min().unwrap_or(call.ended);
        undisturbed_until.saturating_sub(call.began + call.time_in_body()) > self.service.allowance()
    }

    /// Returns whether the call must run although the store refuses connections. It need not if it may have seen a
    /// record, or if its own claim may be in the store.
    pub(super) fn must_fail_open(&self, call: &Call) -> bool {
        call.protection == Protection::RunUnprotected
            && self.service.faults.outage.as_ref().is_some_and(|outage| outage.contains(&call.ended))
            && !self.history.was_claim_sent(&call.identity)
            && !self.may_be_refused(call)
            && !self.is_refused_by_shutdown(call)
    }

    fn fails_closed(&self, call: &Call) -> bool {
        call.error().is_some() && self.must_fail_open(call)
    }

    fn may_fail_open(&self, call: &Call) -> bool {
        call.protection == Protection::RunUnprotected && self.is_near_fault(call)
    }

    fn is_unprotected_without_cause(&self, call: &Call) -> bool {
        call.ran_unprotected() && !self.may_fail_open(call)
    }

    /// Returns whether the call ran its body although a duplicate had started one. No lease expires in a simulation,
    /// so not even a cancelled body may repeat.
    fn repeats(&self, call: &Call) -> bool {
        let Some(body) = call.body else { return false };
        let ran_earlier = |other: &&Call| other.body.is_some_and(|earlier| earlier.began <= body.began);
        // During a migration, a call that fails open ignores one store, but still claims its key in the other.
        let is_exempt =
            |call: &Call| call.ran_unprotected() || (self.service.migration.is_some() && self.may_fail_open(call));
        !is_exempt(call) && self.history.duplicates_of(call).filter(ran_earlier).any(|other| !is_exempt(other))
    }

    fn returns_wrong_result(&self, call: &Call) -> bool {
        let Ending::Returned { result_of } = call.ending else { return false };
        let source = &self.history.calls[result_of];
        source.identity != call.identity || !source.has_finished_body()
    }

    /// Every fault ends long before the limit.
    fn unfinished(&self) -> Vec<String> {
        match self.history.unfinished {
            0 => Vec::new(),
            count => vec![format!("`shutdown` returned {count}")],
        }
    }

    fn unused_claims(&self) -> Vec<String> {
        if self.history.unfinished > 0 {
            return Vec::new();
        }
        let records = self.history.records.iter();
        let held = records.filter(|(_, status)| !matches!(status, Status::Completed | Status::Released));
        let unused = held.filter(|(identity, _)| !self.history.calls_of(identity).any(Call::ran_protected));
        unused.flat_map(|(identity, _)| self.history.calls_of(identity)).map(Call::to_string).collect()
    }

    /// The next process would repeat a finished call whose result is not stored.
    fn unstored_results(&self) -> Vec<String> {
        if self.history.unfinished > 0 {
            return Vec::new();
        }
        let completed = self.history.records.iter().filter(|(_, status)| *status == Status::Completed);
        let stored: HashSet<_> = completed.map(|(identity, _)| identity).collect();
        self.calls(|_, call| call.ran_protected() && call.has_finished_body() && !stored.contains(&call.identity))
    }
}

/// Returns whether `call` overlaps `period` or the recovery from it.
fn is_near(call: &Call, period: &Range<Duration>) -> bool {
    call.ended >= period.start && call.began <= period.end + RECOVERY
}
