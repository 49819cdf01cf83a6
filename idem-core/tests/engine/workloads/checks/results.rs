//! When a body may run, and what a call may return.

use std::ops::Range;
use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::Status;

use super::super::history::{Body, BodyExit, Call, Ending, Verdict};
use super::super::service::{FaultKind, Setting, overlaps};
use super::causes::extend;
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("a protected body runs under a claim that the store has granted", has_claim),
    Check::Call("a body runs again only for a documented cause", repeats_with_cause),
    Check::Call("a key is blocked only for a documented cause", is_blocked_with_cause),
    Check::Call("a call returns the result of its own key and arguments", returns_own_result),
    Check::Call("all calls that return a recorded result return the same one", agrees_with_duplicates),
    Check::Call("a result that is reported as recorded was stored first", is_recorded_truthfully),
    Check::Call("a result is stored before its decoded copy is serialized", is_compared_after_write),
    Check::Call("a call conflicts only with a claim that holds its key", conflicts_with_cause),
    Check::Call("a conflict says when to retry, which is within one lease", says_when_to_retry),
    Check::Call("a waiting call fails only at its limit", waits_until_its_limit),
    Check::Call("`max_attempts` limits how often a body runs", respects_max_attempts),
    Check::Call("every other error has its documented cause", fails_with_cause),
    Check::Call("a call panics or is dropped only by its own doing", ends_with_cause),
];

fn has_claim(run: &Run<'_>, call: &Call) -> bool {
    call.protected_body().is_none() || run.grant(call).is_some()
}

/// Returns the protected bodies of `call`'s key that began before the given time.
fn earlier_bodies<'a>(
    run: &'a Run<'_>,
    call: &'a Call,
    before: Duration,
) -> impl Iterator<Item = (&'a Call, &'a Body)> {
    let protected = run.history.duplicates_of(call).filter(|other| run.is_protected(other));
    protected
        .filter_map(|other| Some((other, other.body.as_ref()?)))
        .filter(move |(_, body)| body.period.start <= before)
}

/// Returns whether a body has ended in a way that blocks its key.
fn leaves_unknown(run: &Run<'_>, call: &Call, body: &Body) -> bool {
    match body.exit {
        BodyExit::InDoubt => true,
        BodyExit::Failed | BodyExit::LacksProviderKey(_) => run.has(call, Setting::AtMostOnce),
        _ => false,
    }
}

/// Returns whether a failover has lost a write to the key in `period`, which a durability level would have prevented.
pub(super) fn is_record_lost(run: &Run<'_>, call: &Call, period: &Range<Duration>) -> bool {
    let is_replicated = run.operation(call).is_replicated();
    // By default, the old store of a migration is exempt from the level.
    let is_covered = is_replicated && !run.service.processes.iter().any(|process| process.stage.is_migrating());
    !is_covered && run.history.losses_of(&call.identity).any(|at| overlaps(&(at..at), period))
}

/// Other checks decide whether the expiry of a lease, or an unknown outcome, had a cause in turn.
fn repeats_with_cause(run: &Run<'_>, call: &Call) -> bool {
    let Some(body) = call.body.as_ref().filter(|_| run.is_protected(call)) else { return true };
    let start = body.period.start;
    let Some((last, last_body)) = earlier_bodies(run, call, start).max_by_key(|(_, body)| body.period.start) else {
        return true;
    };
    let Some(grant) = run.grant(last) else { return true };
    let has_ended = last_body.period.end <= start;
    let is_unknown = has_ended && leaves_unknown(run, last, last_body);
    let has_failed = matches!(last_body.exit, BodyExit::Rejected | BodyExit::Failed | BodyExit::LacksProviderKey(_));
    let looks_crashed = grant.expiries().any(|at| at <= start);
    let reruns = !run.has(call, Setting::AtMostOnce) && !run.has(call, Setting::RefuseOnCrash);
    let found_nothing = call.lookup.as_ref().is_some_and(|lookup| matches!(lookup.finding, Some((_, false))));
    let settlements = &run.history.keys[&call.identity].settlements;
    let is_rejected =
        settlements.iter().any(|it| it.verdict != Verdict::Completed && overlaps(&it.period, &(grant.at..start)));

    (has_ended && has_failed && !is_unknown)
        || (looks_crashed && reruns)
        || ((looks_crashed || is_unknown) && (found_nothing || is_rejected))
        || is_record_lost(run, call, &(grant.at..start))
}

fn is_blocked_with_cause(run: &Run<'_>, call: &Call) -> bool {
    if call.kind() != Some(ErrorKind::UnknownOutcome) {
        return true;
    }
    let refuses = run.has(call, Setting::AtMostOnce) || run.has(call, Setting::RefuseOnCrash);
    let looks_crashed = run.grants_of_key(call).flat_map(Grant::expiries).any(|at| at <= call.ended);
    let mut bodies = run.history.duplicates_of(call).filter_map(|other| Some((other, other.protected_body()?)));
    let is_unknown = bodies.any(|(other, body)| body.period.end <= call.ended && leaves_unknown(run, other, body));
    // A call with `recover` is refused only if its own claim or lookup took too long.
    let can_recover = run.has(call, Setting::Recover) && run.is_undisturbed(call, &(call.began..call.ended));
    let has_hung = run.grant(call).is_some_and(|_| run.operation(call).max_run().is_some());
    ((refuses && looks_crashed) || is_unknown) && (!can_recover || has_hung)
}

fn returns_own_result(run: &Run<'_>, call: &Call) -> bool {
    let Ending::Returned { source, .. } = call.ending else { return true };
    let source = &run.history.calls[source];
    let has_result = source.body.as_ref().is_some_and(|body| matches!(body.exit, BodyExit::Succeeded | BodyExit::Kept));
    let has_recovered = source.lookup.as_ref().is_some_and(|lookup| matches!(lookup.finding, Some((_, true))));
    let is_settled = run.history.keys[&call.identity].settlements.iter().any(|it| it.verdict == Verdict::Completed);
    let is_same_request = source.arguments == call.arguments && (has_result || has_recovered);
    source.identity == call.identity && (is_same_request || (is_settled && source.has_charged()))
}

fn agrees_with_duplicates(run: &Run<'_>, call: &Call) -> bool {
    let Ending::Returned { source, is_recorded: true, .. } = call.ending else { return true };
    let agrees = |other: &Call| match other.ending {
        Ending::Returned { source: other_source, is_recorded: true, is_durable } if other_source != source => {
            // A cache may replay a result that the store has lost.
            let is_confirmed = is_durable && !run.service.backend.is_cached;
            let is_lost = run.history.losses_of(&call.identity).next().is_some();
            let is_split = run.history.calls_of(&call.identity).any(|any| run.may_ignore_a_store(any));
            is_split || is_record_lost(run, call, &(Duration::ZERO..Duration::MAX)) || (is_lost && !is_confirmed)
        }
        _ => true,
    };
    run.history.duplicates_of(call).filter(|other| other.ended <= call.ended).all(agrees)
}

/// Returns whether the store held a result for the key at some time until `at`.
fn was_stored_by(run: &Run<'_>, call: &Call, at: Duration) -> bool {
    let mut versions = run.history.keys[&call.identity].versions.iter();
    versions.any(|version| version.at <= at && matches!(version.status, Some(Status::Completed | Status::Failed)))
}

fn is_recorded_truthfully(run: &Run<'_>, call: &Call) -> bool {
    let Ending::Returned { source, is_recorded: true, .. } = call.ending else { return true };
    let is_own_write_stored = run.grant(call).and_then(Grant::ended_at).is_some_and(|at| at <= call.ended);
    if source == call.index { is_own_write_stored } else { was_stored_by(run, call, call.ended) }
}

fn is_compared_after_write(run: &Run<'_>, call: &Call) -> bool {
    call.compared_at.is_none_or(|at| was_stored_by(run, call, at))
}

fn conflicts_with_cause(run: &Run<'_>, call: &Call) -> bool {
    if call.kind() != Some(ErrorKind::InFlight) {
        return true;
    }
    let lifetime = call.began..call.ended;
    let holds_key = |grant: &Grant<'_>| {
        let freed_at = [grant.ended_at(), grant.superseded_at()].into_iter().flatten().min();
        let freed_at = freed_at.filter(|_| grant.lost_at().is_none()).unwrap_or(Duration::MAX);
        // A cache keeps the process's own claim until the reply to its outcome, or else for one lease.
        let is_cached = run.service.backend.is_cached && grant.call.process == call.process;
        let lag = if is_cached { run.operation(call).lease() } else { Duration::ZERO };
        let is_own = grant.call.index == call.index;
        (!is_own || !run.is_undisturbed(call, &lifetime)) && overlaps(&extend(&(grant.at..freed_at), lag), &lifetime)
    };
    run.grants_of_key(call).any(holds_key)
}

fn says_when_to_retry(run: &Run<'_>, call: &Call) -> bool {
    let Some(error) = call.error().filter(|error| error.kind() == ErrorKind::InFlight) else { return true };
    error.retry_after().is_some_and(|delay| !delay.is_zero() && delay <= run.operation(call).lease())
}

fn waits_until_its_limit(run: &Run<'_>, call: &Call) -> bool {
    call.kind() != Some(ErrorKind::InFlight) || call.ended >= call.began + run.operation(call).wait()
}

fn respects_max_attempts(run: &Run<'_>, call: &Call) -> bool {
    let Some(limit) = run.operation(call).policy().get_max_attempts() else { return true };
    let limit = limit.get() as usize;
    let key = &run.history.keys[&call.identity];
    if call.kind() == Some(ErrorKind::Exhausted) {
        // A claim counts unless it is withdrawn in time.
        let counts = |grant: &&Grant<'_>| {
            let is_withdrawn = grant.call.body.is_none() || !grant.is_used;
            let is_undone = grant.ended_at().is_some_and(|at| at <= call.began) && grant.lost_at().is_none();
            grant.at <= call.ended && !(is_withdrawn && is_undone)
        };
        return run.grants_of_key(call).filter(counts).count() >= limit;
    }
    let is_reset = !key.settlements.is_empty() || run.history.losses_of(&call.identity).next().is_some();
    let Some(body) = call.body.as_ref().filter(|_| run.is_protected(call) && !is_reset) else { return true };
    // Each store of a migration counts for itself.
    let server = |call| run.grant(call).map(|grant| grant.server);
    earlier_bodies(run, call, body.period.start).filter(|(other, _)| server(other) == server(call)).count() < limit
}

fn fails_with_cause(run: &Run<'_>, call: &Call) -> bool {
    let Some(kind) = call.kind() else { return true };
    let lifetime = call.began..call.ended;
    let meets = |kind| run.faults_in(call, &lifetime).any(|fault| fault.kind == kind);
    match kind {
        ErrorKind::Mismatch => run.history.duplicates_of(call).any(|other| other.arguments != call.arguments),
        ErrorKind::ResultNotKept => run.has(call, Setting::DiscardResult) && was_stored_by(run, call, call.ended),
        ErrorKind::Config => meets(FaultKind::Misconfigured),
        ErrorKind::Corrupt => meets(FaultKind::Corrupt),
        ErrorKind::NotDurable => {
            call.body.is_none() && (!run.is_undisturbed(call, &lifetime) || run.is_busy(&lifetime))
        }
        ErrorKind::Exhausted => run.operation(call).policy().get_max_attempts().is_some(),
        // These have checks of their own.
        ErrorKind::InFlight
        | ErrorKind::UnknownOutcome
        | ErrorKind::LeaseLost
        | ErrorKind::Store(_)
        | ErrorKind::ShutDown
        | ErrorKind::Unrecorded => true,
        _ => false,
    }
}

fn ends_with_cause(run: &Run<'_>, call: &Call) -> bool {
    match call.ending {
        Ending::Panicked => call.body.as_ref().is_some_and(|body| body.exit == BodyExit::Panicked),
        Ending::Dropped if run.has(call, Setting::Detach) => call.is_killed,
        _ => true,
    }
}
