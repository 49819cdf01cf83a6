//! "Store outages" in `docs/guarantees.md`.

use std::ops::Range;
use std::time::Duration;

use idem_core::protocol::{ClaimReply, Renew, RenewReply};
use idem_core::{ErrorKind, timing};

use super::super::history::{BodyExit, Call, Ending, Exchange};
use super::super::service::{Fault, FaultKind, Setting, overlaps};
use super::super::store::{Reply, Request};
use super::{Check, Grant, Run, overload};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("a call runs unprotected only if its policy allows it and its shard is down", fails_open_with_cause),
    Check::Call("a call fails with `Store` only if its shard is down or overloaded", fails_closed_with_cause),
    Check::Call("a call that fails with `Store` has not run, and can be retried", can_be_retried),
    Check::Call("a call that has seen a record never runs unprotected", heeds_records),
    Check::Call("`RunUnprotected` runs a call during an outage", fails_open),
    Check::Call("a stall counts as an outage only after nearly a whole timeout", outlasts_the_start_of_a_stall),
    Check::Call("an outage delays a call by about one timeout, or three after overload", fails_in_time),
    Check::Call("in a long outage, a call under `RunUnprotected` tries only once", runs_early_in_long_outage),
    Check::Call("a caller waits for its result to be stored while its lease lasts", waits_for_write),
];

/// A claim needs this many polls to fail: for its two round trips, its withdrawal, a repeated try and the last reply,
/// and for two more tries if it notices late that it was shed.
const MAX_POLLS: u32 = 7;
const MAX_RESULT_WAIT: Duration = Duration::from_secs(30);

/// Returns whether a healthy store may count as failed, because the caller did not read its replies in time.
fn is_callers_fault(run: &Run<'_>, call: &Call) -> bool {
    let operation = run.operation(call);
    // The engine blames the caller for a late grant only after two timeouts, which is too long for a shorter lease.
    let has_short_lease = operation.lease() <= run.timeout * 3;
    // It then renews a second claim for the caller, but only until `max_run` or a pause.
    let is_paused_too = operation.callers.polled_every.is_some() && run.is_paused(call, &call.claiming());
    let is_renewal_limited = operation.max_run().is_some() || is_paused_too;
    (has_short_lease || is_renewal_limited) && run.is_inattentive(call, &call.claiming())
}

fn fails_open_with_cause(run: &Run<'_>, call: &Call) -> bool {
    let has_cause = || run.meets_outage(call, &call.claiming()) || is_callers_fault(run, call);
    !call.ran_unprotected() || (run.has(call, Setting::RunUnprotected) && has_cause())
}

fn fails_closed_with_cause(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    !call.has_store_error()
        || run.meets_outage(call, &claiming)
        || run.faults_in(call, &claiming).any(|it| it.kind.is_refusal() || matches!(it.kind, FaultKind::Slow(_)))
        || is_callers_fault(run, call)
        || follows_late_duplicate(run, call)
        || overload::may_be_refused(run, call)
}

/// Returns whether the call may have spent its time behind a cache, waiting for a duplicate that is polled late.
fn follows_late_duplicate(run: &Run<'_>, call: &Call) -> bool {
    let is_concurrent = |other: &Call| {
        other.index != call.index && other.process == call.process && overlaps(&other.claiming(), &call.claiming())
    };
    run.service.backend.is_cached
        && run.operation(call).callers.polled_every.is_some()
        && run.history.duplicates_of(call).any(is_concurrent)
}

fn can_be_retried(_: &Run<'_>, call: &Call) -> bool {
    let is_safe = call.error().is_some_and(|error| error.is_retryable() && !error.may_have_run());
    !call.has_store_error() || (is_safe && call.body.is_none())
}

fn heeds_records(run: &Run<'_>, call: &Call) -> bool {
    if !call.ran_unprotected() {
        return true;
    }
    // A pool also receives the replies to requests that have timed out, which the call has not seen.
    let is_seen = |exchange: &&Exchange| {
        let until_received = call.began..exchange.received_at.unwrap_or(Duration::MAX);
        let is_prompt = run.obstacles(call).iter().all(|obstacle| !overlaps(obstacle, &until_received));
        is_prompt && exchange.received_at.is_some() && !run.is_loaded(&until_received)
    };
    let own = run.history.exchanges_of(&call.identity).filter(|exchange| exchange.call == Some(call.index));
    let mut replies = own.filter(is_seen).filter_map(Exchange::reply);
    run.is_inattentive(call, &call.claiming())
        || !replies.any(|it| matches!(it, Reply::Claim(ClaimReply::InFlight { .. })))
}

/// Returns the outage in which the call's only server did not reply to anything that the call sent.
fn total_outage<'a>(run: &Run<'a>, call: &Call) -> Option<&'a Fault> {
    let claiming = call.claiming();
    let covers = |fault: &&Fault| fault.period.start <= claiming.start && claiming.end <= fault.period.end;
    run.faults(call).filter(|fault| fault.kind.is_silence()).find(covers).filter(|_| !run.is_migrating(call))
}

/// Returns whether the engine may have measured slow replies in `period`. That includes replies that were read late.
fn may_seem_slow(run: &Run<'_>, call: &Call, period: &Range<Duration>) -> bool {
    let has_late_callers = run.service.operations.iter().any(|operation| operation.callers.polled_every.is_some());
    has_late_callers || run.is_loaded(period) || run.is_paused(call, period)
}

fn fails_open(run: &Run<'_>, call: &Call) -> bool {
    if !call.has_store_error() || !run.has(call, Setting::RunUnprotected) {
        return true;
    }
    let Some(outage) = total_outage(run, call) else { return true };
    // After slow replies, silence counts as overload for two more timeouts. A refused connection never does.
    let is_in_grace = outage.kind != FaultKind::Down && call.began <= outage.period.start + run.timeout * 3;
    let grace = call.began.saturating_sub(run.timeout * 3)..call.began;
    let was_slow = may_seem_slow(run, call, &grace) || run.faults_in(call, &grace).count() > 1;
    let meets_last_replies = call.began <= outage.period.start + run.timeout / 3;
    let is_own_earlier = |other: &Call| other.process == call.process && other.index < call.index;
    let is_seen_in_cache = run.service.backend.is_cached && run.history.duplicates_of(call).any(is_own_earlier);
    (is_in_grace && (was_slow || meets_last_replies)) || is_seen_in_cache || overload::may_be_refused(run, call)
}

fn outlasts_the_start_of_a_stall(run: &Run<'_>, call: &Call) -> bool {
    if !call.has_store_error() && !call.ran_unprotected() {
        return true;
    }
    let claiming = call.claiming();
    let is_lone_stall = |fault: &&Fault| fault.kind == FaultKind::Stall && run.is_isolated(fault, call);
    let Some(stall) = run.faults_in(call, &claiming).find(is_lone_stall) else { return true };
    // The requests that the stall catches were sent before it.
    let since = stall.period.start.min(call.began).saturating_sub(run.service.backend.latency());
    claiming.end >= since + run.patience(call) || may_seem_slow(run, call, &claiming)
}

fn fails_in_time(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    let ends_in_time = |fault: &Fault| {
        // A migration has lookups before and after its claim, and a claim whose reply is too late is repeated.
        let lookups = if run.is_migrating(call) { 2 } else { 0 };
        let confirmation = u32::from(run.operation(call).is_replicated());
        let rounds = 1 + lookups + confirmation + u32::from(run.operation(call).lease() < run.timeout * 2);
        let since = fault.period.start.max(call.began);
        let before = since.saturating_sub(run.timeout * 2)..since;
        let was_loaded = may_seem_slow(run, call, &before) || run.is_busy(&before);
        // A last try can begin just before the limit. Behind a cache, it first waits for a concurrent claim.
        let last_tries = if run.service.backend.is_cached { 2 } else { 1 };
        let limit = run.timeout * if was_loaded { 3 } else { 1 } + timing::first_try(run.timeout) * last_tries;
        let limit = limit + time_unpolled(run, call);
        let deadline = since + limit * rounds + run.operation(call).wait();
        claiming.end <= deadline || fault.period.end <= deadline
    };
    let mut outages = run.faults(call).filter(|fault| fault.kind.is_silence() && overlaps(&fault.period, &claiming));
    outages.all(ends_in_time)
}

/// Returns how much longer a claim can take because its call is not polled.
fn time_unpolled(run: &Run<'_>, call: &Call) -> Duration {
    // Each pause or late poll can also start the claim's time again.
    let pauses = run.pauses(call).iter().filter(|pause| overlaps(pause, &call.claiming()));
    let stopped: Duration = pauses.map(|pause| pause.end.saturating_sub(pause.start) + run.timeout).sum();
    let polls = run.operation(call).callers.polled_every.map(|interval| interval * MAX_POLLS + run.timeout);
    stopped + polls.unwrap_or_default()
}

fn runs_early_in_long_outage(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    if !call.ran_unprotected() || claiming.end <= claiming.start + run.timeout * 3 / 5 {
        return true;
    }
    let Some(outage) = total_outage(run, call) else { return true };
    let known = call.began.saturating_sub(run.timeout * 5 / 2)..claiming.end;
    // A request that had a connection may have been sent, so it is repeated.
    let mut exchanges = run.history.exchanges_of(&call.identity);
    let was_sent = exchanges.any(|exchange| claiming.contains(&exchange.sent_at));
    was_sent
        || known.start < outage.period.start + run.timeout
        || may_seem_slow(run, call, &known)
        || !has_kept_failing(run, call, &(known.start..call.began))
}

/// Returns whether the call's process has sent a new key to its server in every three quarters of a timeout in `period`. The engine
/// knows of an outage only from such requests.
fn has_kept_failing(run: &Run<'_>, call: &Call, period: &Range<Duration>) -> bool {
    let server = |call| total_outage(run, call).map(|outage| outage.server);
    let is_witness = |other: &&Call| {
        let is_new = run.history.keys[&other.identity].calls[0] == other.index;
        let is_patient = other.abandoned_at.is_none() && !run.is_inattentive(other, period);
        other.process == call.process && period.contains(&other.began) && is_new && is_patient
    };
    let witnesses = run.history.calls.iter().filter(is_witness).filter(|other| server(other) == server(call));
    let times: Vec<_> = [period.start].into_iter().chain(witnesses.map(|it| it.began)).chain([period.end]).collect();
    times.windows(2).all(|pair| pair[1] <= pair[0] + run.timeout * 3 / 4)
}

fn waits_for_write(run: &Run<'_>, call: &Call) -> bool {
    let Some((body, grant)) = call.body.as_ref().zip(run.grant(call)) else { return true };
    if body.exit != BodyExit::Succeeded || run.is_inattentive(call, &(call.began..call.ended)) {
        return true;
    }
    let waiting = body.period.end..call.ended;
    let limit = run.operation(call).lease().min(MAX_RESULT_WAIT) + run.timeout * 4;
    let is_in_time = waiting.end <= waiting.start + limit || run.is_loaded(&waiting);
    let is_unrecorded = match call.ending {
        Ending::Returned { is_recorded, .. } => !is_recorded && !run.has(call, Setting::DiscardResult),
        _ => call.kind() == Some(ErrorKind::Unrecorded),
    };
    let follows_policy = call.error().is_some() == run.has(call, Setting::FailUnrecorded);
    is_in_time && (!is_unrecorded || (follows_policy && may_give_up(run, grant, &waiting)))
}

/// Returns whether the caller has waited for as long as it had to before it returned an unrecorded result.
fn may_give_up(run: &Run<'_>, grant: &Grant<'_>, waiting: &Range<Duration>) -> bool {
    let call = grant.call;
    let operation = run.operation(call);
    // The caller counts from when it began the last renewal whose reply it has, which is up to one timeout earlier.
    let timeout = run.timeout.min(operation.lease() / 3);
    let is_known = |renewal: &&Exchange| {
        let is_in_time =
            renewal.received_at.is_some_and(|at| at <= waiting.start && at < renewal.sent_at + timeout / 2);
        is_in_time && matches!(renewal.reply(), Some(Reply::Renew(RenewReply::Renewed)))
    };
    let renewals = grant.exchanges().filter(|it| matches!(it.request, Request::Renew(Renew { ttl: 1.., .. })));
    let renewed_at = renewals.filter(is_known).map(|it| it.sent_at).max().unwrap_or(call.began);
    let valid_until = (renewed_at + operation.lease() * 9 / 10).saturating_sub(timeout);
    let has_waited = waiting.end >= valid_until;
    !run.is_undisturbed(call, waiting) && (has_waited || operation.is_replicated() || grant.lost_at().is_some())
}
