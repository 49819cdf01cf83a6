//! When a body may run, and what a call may return.

use std::ops::Range;
use std::time::Duration;

use idem_core::{Error, ErrorKind};

use super::super::history::{Body, BodyExit, Call, Ending, Settlement, Verdict, Version};
use super::super::service::{FaultKind, Setting, overlaps};
use super::Ruling::{self, Broken, Held, NotApplicable};
use super::causes::extend;
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("a protected body runs under a claim that the store has granted", has_claim),
    Check::Call("a body runs again only for a documented cause", repeats_with_cause),
    Check::Call("a call returns the result of its own key and arguments", returns_own_result),
    Check::Call("all calls that return a recorded result return the same one", agrees_with_duplicates),
    Check::Call("a result that is reported as recorded was stored first", is_recorded_truthfully),
    Check::Call("`max_attempts` limits how often a body runs", respects_max_attempts),
    Check::Call("a call that is refused has not run its body", is_refused_before_its_body),
    Check::Call("a call panics or is dropped only by its own doing", ends_with_cause),
];

/// Neither overload nor a delay can break these, so a single violation is a fault.
pub(super) const REFUSALS: &[Check] = &[
    Check::Call("a key is blocked only for a documented cause", is_blocked_with_cause),
    Check::Call("no call conflicts while its key is free", conflicts_with_some_claim),
    Check::Call("a conflict says when to retry, which is within one lease", says_when_to_retry),
    Check::Call("a waiting call fails only at its limit", waits_until_its_limit),
    Check::Call("a call fails with `Exhausted` only after `max_attempts` claims", is_exhausted_with_cause),
    Check::Call("every other error has its documented cause", fails_with_cause),
];

/// These estimate whether a call was delayed, so the daily run tolerates a few seeds that break one.
pub(super) const TOLERANT: &[Check] = &[
    Check::Call("a call with `recover` finds its key blocked only if it was delayed", recovers_unless_delayed),
    Check::Call("a call conflicts only with another call's claim that holds its key", conflicts_with_cause),
    Check::Call("a call fails with `NotDurable` only if its confirmation was hindered", is_not_durable_with_cause),
];

fn has_claim(run: &Run<'_>, call: &Call) -> Ruling {
    call.protected_body().map_or(NotApplicable, |_| Ruling::of(run.grant(call).is_some()))
}

/// Returns the protected bodies of `call`'s key that began before the given time. It leaves out those that a false
/// outage has hidden, which has a check of its own.
fn earlier_bodies<'a>(
    run: &'a Run<'_>,
    call: &'a Call,
    before: Duration,
) -> impl Iterator<Item = (&'a Call, &'a Body)> {
    let protected = run.history.duplicates_of(call).filter(|other| run.is_protected(other));
    protected
        .filter(|other| !run.have_missed_each_other(call, other))
        .filter_map(|other| Some((other, other.body.as_ref()?)))
        .filter(move |(_, body)| body.period.start <= before)
}

/// Returns whether a body has ended in a way that blocks its key.
pub(super) fn leaves_unknown(run: &Run<'_>, call: &Call, body: &Body) -> bool {
    match body.exit {
        BodyExit::InDoubt => true,
        BodyExit::Failed | BodyExit::LacksProviderKey(_) => run.has(call, Setting::AtMostOnce),
        _ => false,
    }
}

/// Returns whether a failover has lost a write to the key in `period`, which a durability level would have prevented.
pub(super) fn is_record_lost(run: &Run<'_>, call: &Call, period: &Range<Duration>) -> bool {
    run.unprotected_losses(call, &call.identity).any(|at| overlaps(&(at..at), period))
}

/// Other checks decide whether the expiry of a lease, or an unknown outcome, had a cause in turn.
fn repeats_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    let Some(body) = call.body.as_ref().filter(|_| run.is_protected(call)) else { return NotApplicable };
    let start = body.period.start;
    let Some((last, last_body)) = earlier_bodies(run, call, start).max_by_key(|(_, body)| body.period.start) else {
        return NotApplicable;
    };
    let Some(grant) = run.grant(last) else { return NotApplicable };
    let has_ended = last_body.period.end <= start;
    let is_unknown = has_ended && leaves_unknown(run, last, last_body);
    let has_failed = matches!(last_body.exit, BodyExit::Rejected | BodyExit::Failed | BodyExit::LacksProviderKey(_));
    let looks_crashed = grant.expiries().any(|at| at <= start);
    let reruns = !run.has(call, Setting::AtMostOnce) && !run.has(call, Setting::RefuseOnCrash);
    let found_nothing = call.lookup.as_ref().is_some_and(|lookup| matches!(lookup.finding, Some((_, false))));
    let settlements = &run.history.keys[&call.identity].settlements;
    let is_rejected =
        settlements.iter().any(|it| it.verdict != Verdict::Completed && overlaps(&it.period, &(grant.at..start)));
    let has_cause = (has_ended && has_failed && !is_unknown)
        || (looks_crashed && reruns)
        || ((looks_crashed || is_unknown) && (found_nothing || is_rejected));

    // The call's own claim is the older one if its body was slow to start.
    let first_grant_at = run.grant(call).map_or(grant.at, |own| own.at.min(grant.at));
    Ruling::of(has_cause).excuse("the store lost the record", || is_record_lost(run, call, &(first_grant_at..start)))
}

fn is_blocked_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    if call.kind() != Some(ErrorKind::UnknownOutcome) {
        return NotApplicable;
    }
    let refuses = run.has(call, Setting::AtMostOnce) || run.has(call, Setting::RefuseOnCrash);
    let looks_crashed = run.grants_of_key(call).flat_map(Grant::expiries).any(|at| at <= call.ended);
    let mut bodies = run.history.duplicates_of(call).filter_map(|other| Some((other, other.protected_body()?)));
    let is_unknown = bodies.any(|(other, body)| body.period.end <= call.ended && leaves_unknown(run, other, body));
    Ruling::of(is_unknown || refuses && looks_crashed)
}

fn recovers_unless_delayed(run: &Run<'_>, call: &Call) -> Ruling {
    if !run.has(call, Setting::Recover) {
        return NotApplicable;
    }
    if call.kind() != Some(ErrorKind::UnknownOutcome) {
        return if call.lookup.is_some() { Held } else { NotApplicable };
    }
    // A rejection blocks the key as an operator does, until it is finished or for good if it is undone.
    let blocks = |it: &Settlement| {
        let end = if it.verdict == Verdict::Rejected && it.is_confirmed { it.period.end } else { Duration::MAX };
        it.verdict != Verdict::Completed && overlaps(&(it.period.start..end), &(call.began..call.ended))
    };
    if run.operation(call).recover_after().is_some() && run.history.keys[&call.identity].settlements.iter().any(blocks)
    {
        return Held;
    }
    // A call with `recover` is refused only if its own claim or lookup took too long.
    Broken
        .excuse("a fault or a pause delayed `recover`", || !run.is_undisturbed(call, &(call.began..call.ended)))
        .excuse("`recover` outlasted `max_run`", || {
            run.grant(call).is_some() && run.operation(call).max_run().is_some()
        })
}

fn returns_own_result(run: &Run<'_>, call: &Call) -> Ruling {
    let Ending::Returned { source, .. } = call.ending else { return NotApplicable };
    let source = &run.history.calls[source];
    let has_result = source.body.as_ref().is_some_and(|body| matches!(body.exit, BodyExit::Succeeded | BodyExit::Kept));
    let has_recovered = source.lookup.as_ref().is_some_and(|lookup| matches!(lookup.finding, Some((_, true))));
    let is_settled = run.history.keys[&call.identity].settlements.iter().any(|it| it.verdict == Verdict::Completed);
    let is_same_request = source.arguments == call.arguments && (has_result || has_recovered);
    Ruling::of(source.identity == call.identity && (is_same_request || (is_settled && source.has_charged())))
}

pub(super) fn agrees_with_duplicates(run: &Run<'_>, call: &Call) -> Ruling {
    let Ending::Returned { source, is_recorded: true, is_durable } = call.ending else { return NotApplicable };
    let agrees = |other: &Call| {
        let Ending::Returned { source: other_source, is_recorded: true, is_durable: is_other_durable } = other.ending
        else {
            return NotApplicable;
        };
        // A cache may replay a result that the store has lost.
        let is_confirmed = is_other_durable && !run.service.backend.is_cached;
        Ruling::of(other_source == source)
            .excuse("a call ignored a store", || {
                run.history.calls_of(&call.identity).any(|it| run.may_ignore_a_store(it))
                    || run.have_missed_each_other(&run.history.calls[source], &run.history.calls[other_source])
            })
            .excuse("the store lost the record", || is_record_lost(run, call, &(Duration::ZERO..call.ended)))
            .excuse("the store lost an unconfirmed result", || {
                !is_confirmed && run.history.losses_of(&call.identity).any(|loss| loss.at <= call.ended)
            })
            // A slow call can return its lost result after another call has returned the new one.
            .excuse("the store lost an unconfirmed result", || {
                !is_durable && is_result_lost(run, call, &(call.began..other.ended))
            })
    };
    Ruling::worst(run.history.duplicates_of(call).filter(|other| other.ended <= call.ended).map(agrees))
}

/// Returns whether a failover in `period` has left the key without the result that it had.
fn is_result_lost(run: &Run<'_>, call: &Call, period: &Range<Duration>) -> bool {
    let mut losses = run.history.losses_of(&call.identity).filter(|loss| period.contains(&loss.at));
    losses.any(|loss| !loss.has_result() && was_stored_by(run, call, loss.at))
}

/// Returns when the store first held a result for the key.
pub(super) fn stored_at(run: &Run<'_>, call: &Call) -> Option<Duration> {
    let mut versions = run.history.keys[&call.identity].versions.iter();
    versions.find(|version| version.has_result()).map(|it| it.at)
}

fn was_stored_by(run: &Run<'_>, call: &Call, at: Duration) -> bool {
    stored_at(run, call).is_some_and(|stored_at| stored_at <= at)
}

fn is_recorded_truthfully(run: &Run<'_>, call: &Call) -> Ruling {
    let Ending::Returned { source, is_recorded: true, .. } = call.ending else { return NotApplicable };
    let is_own_write_stored = run.grant(call).and_then(Grant::ended_at).is_some_and(|at| at <= call.ended);
    Ruling::of(if source == call.index { is_own_write_stored } else { was_stored_by(run, call, call.ended) })
}

/// Returns whether `grant` held its key during `call`, or until at most `lag` before it.
fn holds_key(grant: &Grant<'_>, call: &Call, lag: Duration) -> bool {
    let freed_at = [grant.ended_at(), grant.superseded_at()].into_iter().flatten().min();
    let freed_at = freed_at.filter(|_| grant.lost_at().is_none()).unwrap_or(Duration::MAX);
    overlaps(&extend(&(grant.at..freed_at), lag), &(call.began..call.ended))
}

/// Accepts the call's own claims, and a cached claim of any age. [`conflicts_with_cause`] limits both by estimates.
fn conflicts_with_some_claim(run: &Run<'_>, call: &Call) -> Ruling {
    if call.kind() != Some(ErrorKind::InFlight) || call.is_settling() {
        return NotApplicable;
    }
    let may_be_cached = |grant: &Grant<'_>| grant.call.process == call.process && grant.at <= call.ended;
    Ruling::of(run.grants_of_key(call).any(|grant| holds_key(grant, call, Duration::ZERO)))
        .excuse("the cache may have held a claim", || {
            run.service.backend.is_cached && run.grants_of_key(call).any(may_be_cached)
        })
}

fn conflicts_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    if call.kind() != Some(ErrorKind::InFlight) || call.is_settling() {
        return NotApplicable;
    }
    let lifetime = call.began..call.ended;
    let is_disturbed = !run.is_undisturbed(call, &lifetime);
    let is_own = |grant: &Grant<'_>| grant.call.index == call.index;
    let candidates = || run.grants_of_key(call).filter(|grant| !is_own(grant) || is_disturbed);
    // A cache keeps the process's own claim until the reply to its outcome, or else for one lease.
    let is_cached =
        |grant: &Grant<'_>| grant.call.process == call.process && holds_key(grant, call, run.operation(call).lease());
    Ruling::of(candidates().any(|grant| !is_own(grant) && holds_key(grant, call, Duration::ZERO)))
        .excuse("it found its own delayed claim", || candidates().any(|grant| holds_key(grant, call, Duration::ZERO)))
        .excuse("the cache still held the claim", || run.service.backend.is_cached && candidates().any(is_cached))
}

fn says_when_to_retry(run: &Run<'_>, call: &Call) -> Ruling {
    let is_conflict = call.kind() == Some(ErrorKind::InFlight) && !call.is_settling();
    let Some(error) = call.error().filter(|_| is_conflict) else { return NotApplicable };
    Ruling::of(error.retry_after().is_some_and(|delay| !delay.is_zero() && delay <= run.operation(call).lease()))
}

fn waits_until_its_limit(run: &Run<'_>, call: &Call) -> Ruling {
    let wait = run.operation(call).wait();
    if call.kind() != Some(ErrorKind::InFlight) || wait.is_zero() {
        return NotApplicable;
    }
    // A call that cannot recover within its limit fails at once.
    let settling = call.error().and_then(Error::retry_after).filter(|_| call.is_settling());
    Ruling::of(call.ended + settling.unwrap_or_default() >= call.began + wait)
}

fn is_exhausted_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    let is_exhausted = call.kind() == Some(ErrorKind::Exhausted);
    let Some(limit) = run.operation(call).max_attempts().filter(|_| is_exhausted) else { return NotApplicable };
    // A claim counts unless it is withdrawn in time.
    let counts = |grant: &&Grant<'_>| {
        let is_undone = grant.ended_at().is_some_and(|at| at <= call.began) && grant.lost_at().is_none();
        grant.at <= call.ended && !(grant.body().is_none() && is_undone)
    };
    Ruling::of(run.grants_of_key(call).filter(counts).count() >= limit)
}

fn respects_max_attempts(run: &Run<'_>, call: &Call) -> Ruling {
    let Some(limit) = run.operation(call).max_attempts() else { return NotApplicable };
    let Some(body) = call.body.as_ref().filter(|_| run.is_protected(call)) else { return NotApplicable };
    let start = body.period.start;
    // Each store of a migration counts for itself.
    let server = |call| run.grant(call).map(|grant| grant.server);
    let earlier = earlier_bodies(run, call, start).filter(|(other, _)| server(other) == server(call)).count();
    let settlements = &run.history.keys[&call.identity].settlements;
    Ruling::of(earlier < limit)
        .excuse("a resolution reset the count", || settlements.iter().any(|it| it.period.start <= start))
        .excuse("the store lost the record", || run.history.losses_of(&call.identity).any(|loss| loss.at <= start))
}

/// Some checks of refusals tolerate a few seeds, which is safe only if a refused call has had no side effect.
fn is_refused_before_its_body(_: &Run<'_>, call: &Call) -> Ruling {
    match call.kind() {
        None | Some(ErrorKind::LeaseLost | ErrorKind::Unrecorded) => NotApplicable,
        Some(_) => Ruling::of(call.body.is_none()),
    }
}

fn fails_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    let Some(kind) = call.kind() else { return NotApplicable };
    let lifetime = call.began..call.ended;
    let meets = |kind| run.faults_in(call, &lifetime).any(|fault| fault.kind == kind);
    Ruling::of(match kind {
        ErrorKind::Mismatch => run.history.duplicates_of(call).any(|other| other.arguments != call.arguments),
        ErrorKind::ResultNotKept => run.has(call, Setting::DiscardResult) && was_stored_by(run, call, call.ended),
        ErrorKind::Config => meets(FaultKind::Misconfigured),
        ErrorKind::Corrupt => meets(FaultKind::Corrupt),
        ErrorKind::NotDurable => run.operation(call).is_replicated(),
        ErrorKind::Exhausted => run.operation(call).max_attempts().is_some(),
        // These have checks of their own.
        ErrorKind::InFlight
        | ErrorKind::UnknownOutcome
        | ErrorKind::LeaseLost
        | ErrorKind::Store(_)
        | ErrorKind::ShutDown
        | ErrorKind::Unrecorded => return NotApplicable,
        _ => false,
    })
}

fn is_not_durable_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    if call.kind() != Some(ErrorKind::NotDurable) {
        return NotApplicable;
    }
    let lifetime = call.began..call.ended;
    let is_hindered = !run.is_undisturbed(call, &lifetime) || run.is_busy(&lifetime);
    Ruling::of(is_hindered || is_cached_result_lost(run, call))
}

/// Returns whether the call needs a durable result, and a cache can hold one for its key that a failover has removed from
/// the store.
fn is_cached_result_lost(run: &Run<'_>, call: &Call) -> bool {
    let versions = &run.history.keys[&call.identity].versions;
    let has_removed_result = |loss: &Version| {
        let earlier = versions.iter().rfind(|it| it.server == loss.server && it.at < loss.at);
        earlier.is_some_and(Version::has_result) && !loss.has_result()
    };
    let mut losses = run.history.losses_of(&call.identity).filter(|loss| loss.at <= call.ended);
    let needs_durable_replay = run.operation(call).is_replicated() && run.has(call, Setting::FailUnrecorded);
    run.service.backend.is_cached && needs_durable_replay && losses.any(has_removed_result)
}

fn ends_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    let is_detached = run.has(call, Setting::Detach);
    match call.ending {
        Ending::Panicked => Ruling::of(call.body.as_ref().is_some_and(|body| body.exit == BodyExit::Panicked)),
        Ending::Dropped if is_detached => Broken.excuse("its process exited", || call.is_killed),
        _ if is_detached && call.abandoned_at.is_some() => Held,
        _ => NotApplicable,
    }
}
