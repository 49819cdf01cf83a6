//! "Ownership and leases" and "Delayed requests" in `docs/guarantees.md`.

use std::ops::Range;
use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::Renew;

use super::super::history::{BodyExit, Call, Ending, Role};
use super::super::service::{Client, Setting, overlaps};
use super::super::store::Request;
use super::causes::extend;
use super::overload::PRIORITIZED_CALLS;
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Grant("a body starts with a third of its lease, and does not overestimate it", starts_in_time),
    Check::Grant("a lease expires only for a documented cause", expires_with_cause),
    Check::Grant("renewal stops when the body is dropped or `max_run` has elapsed", stops_renewing),
    Check::Grant("a claim is completed, released or withdrawn soon after the store allows it", is_ended),
    Check::Grant("a body that was taken over while its process was paused does not resume", stays_paused),
    Check::Grant("a body is cancelled when `cancel_on` says so", is_cancelled_in_time),
    Check::Call("a call fails with `LeaseLost` only if it has lost its lease", loses_lease_with_cause),
    Check::Grant("an owner restores a record that the store has lost", restores_lost_record),
];

/// A withdrawal is first resent after at least this time, and a shutdown waits only for that resend.
const FIRST_RESEND: Duration = Duration::from_millis(200);
/// A withdrawal is not resent in the last part of its lease.
const LAST_RESEND: Duration = Duration::from_millis(500);

fn lease(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    run.operation(grant.call).lease()
}

/// Returns how late a renewal can be on a healthy store.
fn renewal_lag(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    let backend = run.service.backend;
    lease(run, grant) / 32 + backend.latency() * 2 + backend.time_to_connect()
}

fn starts_in_time(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let Some(body) = grant.call.body.as_ref().filter(|_| grant.is_used) else { return true };
    let start = body.period.start;
    let is_conservative = grant.expiry_as_of(start).is_some_and(|expiry| start + body.lease_left <= expiry);
    body.lease_left >= lease(run, grant) / 3 && (is_conservative || grant.lost_at().is_some_and(|at| at <= start))
}

/// Returns whether the call stopped renewing without an outcome, which counts as a crash.
fn crashed_at(grant: &Grant<'_>) -> Option<Duration> {
    let call = grant.call;
    let has_outcome = match (&call.body, &call.lookup) {
        (Some(body), _) => !matches!(body.exit, BodyExit::Dropped | BodyExit::Panicked),
        (None, Some(lookup)) => lookup.has_returned,
        (None, None) => true,
    };
    let is_given_up = matches!(call.kind(), Some(ErrorKind::LeaseLost | ErrorKind::UnknownOutcome));
    (grant.is_used && (!has_outcome || is_given_up)).then_some(call.ended)
}

fn expires_with_cause(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let lease = lease(run, grant);
    let has_cause = |expiry: Duration| {
        let last_lease = expiry.saturating_sub(lease)..expiry;
        let max_run = run.operation(call).max_run();
        let renewable_until = expiry.saturating_sub(lease * 2 / 3) + renewal_lag(run, grant);
        // Nobody renews a claim whose call does not know that it has it.
        let is_unread = call.running().is_none_or(|running| !grant.is_used || running.start >= renewable_until);
        let is_delayed = !run.is_undisturbed(call, &(grant.sent_at..expiry)) || run.is_loaded(&last_lease);
        let is_abandoned = (is_unread && is_delayed) || is_overtaken_for_good(run, grant);
        let has_crashed = crashed_at(grant).is_some_and(|at| at <= expiry) || run.exit(call).at <= expiry;
        let has_hung = max_run.is_some_and(|max_run| call.began + max_run <= renewable_until);
        let is_lost = grant.lost_at().is_some_and(|at| at <= expiry);
        let is_cut_off = blocked_time(run, grant, &last_lease) + renewal_lag(run, grant) >= lease * 2 / 3;
        has_crashed || has_hung || is_lost || is_cut_off || is_abandoned
    };
    grant.expiries().all(has_cause)
}

/// Returns how much of `period` no renewal could use. That includes the timeout of one that a fault has swallowed.
fn blocked_time(run: &Run<'_>, grant: &Grant<'_>, period: &Range<Duration>) -> Duration {
    let interval = lease(run, grant) / 3;
    // In a pool, the swallowed request also holds its connection.
    let timeout =
        if run.service.backend.client == Client::Multiplexed { interval.min(run.timeout) } else { run.timeout };
    let retry = timeout + interval / 8 + renewal_lag(run, grant);
    let mut blocked = Duration::ZERO;
    let mut counted_until = period.start;
    for obstacle in run.obstacles(grant.call) {
        let end = (obstacle.end + retry).min(period.end);
        blocked += end.saturating_sub(obstacle.start.max(counted_until));
        counted_until = counted_until.max(end);
    }
    blocked
}

fn stops_renewing(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let max_run = run.operation(grant.call).max_run();
    let Some(stop) = [crashed_at(grant), max_run.map(|max_run| grant.sent_at + max_run)].into_iter().flatten().min()
    else {
        return true;
    };
    // A renewal may already be waiting for its connection.
    let deadline = run.end_of_calm(grant.call, stop, (lease(run, grant) / 3).min(run.timeout));
    let mut extensions = grant.exchanges().filter(|it| matches!(it.request, Request::Renew(Renew { ttl: 1.., .. })));
    run.is_inattentive(grant.call, &(stop..deadline)) || extensions.all(|renewal| renewal.sent_at <= deadline)
}

fn is_ended(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let freed_at = [grant.ended_at(), grant.superseded_at(), grant.lost_at()].into_iter().flatten().min();
    let exit = run.exit(call);
    if crashed_at(grant).is_some() || is_overtaken_for_good(run, grant) {
        return true;
    }
    let is_met =
        |deadline| freed_at.is_some_and(|at| at <= deadline) || (exit.unfinished != Some(0) && exit.at <= deadline);
    let deadline = deadline_to_end(run, grant);
    is_met(deadline) || is_met(deadline + time_for_others(run, &(grant.at..deadline)))
}

fn deadline_to_end(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    let call = grant.call;
    let done_at =
        if grant.is_used { call.running().map_or(call.ended, |running| running.end) } else { call.claiming().end };
    let is_late = run.operation(call).callers.polled_every.is_some();
    let due_at = if is_late { call.ended } else { done_at }.max(grant.at);
    // Resends of a withdrawal that has found nothing are up to half a lease apart.
    let resend = if overtaken_at(grant).is_some() { lease(run, grant) / 2 } else { Duration::ZERO };
    run.end_of_calm(call, due_at, run.write_recovery() + resend)
}

/// Returns how long the store needs for the writes of all calls in `period`, which a fault or a shutdown can pile up.
fn time_for_others(run: &Run<'_>, period: &Range<Duration>) -> Duration {
    let others = run.history.calls.iter().filter(|other| overlaps(&(other.began..other.ended), period));
    // A payout's first requests about provider keys have the same priority as outcomes.
    let cost = |other: &Call| run.operation(other).cost() * if other.role == Role::Job { PRIORITIZED_CALLS } else { 1 };
    run.service.backend.time_for(others.map(cost).sum())
}

/// Returns when the first withdrawal was sent, if it reached the store before its claim.
fn overtaken_at(grant: &Grant<'_>) -> Option<Duration> {
    let mut withdrawals = grant.exchanges().filter(|exchange| matches!(exchange.request, Request::Release(_)));
    withdrawals.find(|exchange| exchange.applied_at.is_some_and(|at| at <= grant.at)).map(|exchange| exchange.sent_at)
}

/// Returns whether a delayed claim has arrived after the last resend of its withdrawal.
fn is_overtaken_for_good(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    // A copy of the claim can also arrive after a retry was answered, which leaves nothing to withdraw.
    let is_answered = grant.exchanges().any(|it| {
        it.sent_at > grant.sent_at
            && it.received_at.is_some_and(|at| at <= grant.at)
            && matches!(it.request, Request::Claim(_))
    });
    let Some(withdrawn_at) = overtaken_at(grant) else { return is_answered && !grant.is_used };
    let resent_until = (call.claiming().end.min(withdrawn_at) + lease(run, grant)).saturating_sub(LAST_RESEND);
    let is_cut_short = grant.at > withdrawn_at + FIRST_RESEND && run.exit(call).at < deadline_to_end(run, grant);
    is_cut_short || run.end_of_calm(call, grant.at, run.service.backend.latency()) >= resent_until
}

fn stays_paused(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let Some((body, superseded_at)) = call.body.as_ref().filter(|_| grant.is_used).zip(grant.superseded_at()) else {
        return true;
    };
    let Some(pause) = run.pauses(call).iter().find(|pause| pause.contains(&superseded_at)) else { return true };
    if grant.expiries().any(|at| at < pause.start) {
        return true;
    }
    let finished_at = (body.exit != BodyExit::Dropped).then_some(body.period.end);
    let steps = [body.charge.as_ref().map(|charge| charge.at), finished_at];
    let Some(resumed_at) = steps.into_iter().flatten().find(|at| *at >= pause.end) else { return true };

    // The check is skipped if renewals were already failing.
    let before = pause.start.saturating_sub(lease(run, grant))..pause.start;
    let was_failing =
        run.obstacles(call).iter().any(|it| it != pause && overlaps(&extend(it, run.recovery()), &before));
    let has_tried = resumed_at >= pause.end + run.timeout * 4
        && !run.is_undisturbed(call, &(pause.end + run.timeout * 2..resumed_at));
    was_failing
        || has_tried
        || run.has(call, Setting::NeverCancel)
        || grant.lost_at().is_some()
        || body.period.start >= pause.end
}

fn is_cancelled_in_time(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let Some(body) = call.body.as_ref().filter(|_| grant.is_used) else { return true };
    if run.has(call, Setting::NeverCancel) {
        return body.exit != BodyExit::Dropped || matches!(call.ending, Ending::Dropped);
    }
    if run.operation(call).callers.polled_every.is_some() || grant.lost_at().is_some() {
        return true;
    }
    let lag = renewal_lag(run, grant);
    let expired_at = grant.expiries().next().filter(|_| run.has(call, Setting::CancelOnExpiry));
    // After `max_run`, an expiry during an outage looks like a pause too, and the check holds up the cancellation.
    let is_in_outage = expired_at.is_some_and(|at| !run.is_undisturbed(call, &(at..at)));
    let is_checked = is_in_outage && run.operation(call).max_run().is_some();
    let check = if is_checked { run.timeout * 5 } else { Duration::ZERO };
    // After a pause, the body first checks whether it can renew.
    let by_expiry = expired_at.filter(|at| !run.is_paused(call, &(*at..*at + lag))).map(|at| at + lag + check);
    let next_renewal = lease(run, grant) * 3 / 8 + run.recovery() + lag;
    let by_takeover = grant.superseded_at().map(|at| run.end_of_calm(call, at, next_renewal));
    [by_expiry, by_takeover].into_iter().flatten().all(|deadline| body.period.end <= deadline)
}

fn loses_lease_with_cause(run: &Run<'_>, call: &Call) -> bool {
    if call.kind() != Some(ErrorKind::LeaseLost) {
        return true;
    }
    let Some(grant) = run.grant(call) else { return false };
    let lease = lease(run, grant);
    let is_hung = run.operation(call).max_run().is_some_and(|max_run| call.ended >= call.began + max_run);
    // The owner's own clock decides this, and a lost reply leaves it behind the store's.
    let seems_expired = is_hung || !run.is_undisturbed(call, &(call.ended.saturating_sub(lease)..call.ended));
    grant.superseded_at().is_some_and(|at| at <= call.ended)
        || grant.lost_at().is_some()
        || (run.has(call, Setting::CancelOnExpiry) && seems_expired)
}

fn restores_lost_record(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let Some((body, lost_at)) = call.body.as_ref().filter(|_| grant.is_used).zip(grant.lost_at()) else { return true };
    let is_running = body.period.contains(&lost_at) && body.exit == BodyExit::Succeeded;
    let lifetime = call.began..call.ended;
    let is_alone =
        run.obstacles(call).iter().filter(|it| overlaps(&extend(it, run.recovery()), &lifetime)).count() == 1;
    let is_contested = run.grants_of_key(call).any(|other| other.call.index != call.index && other.at > grant.at);
    let is_lease_valid = is_alone
        && lease(run, grant) > run.timeout
        && !run.is_inattentive(call, &lifetime)
        && run.operation(call).max_run().is_none();
    let is_settled = !run.history.keys[&call.identity].settlements.is_empty();
    !is_running
        || !is_lease_valid
        || is_contested
        || is_settled
        || matches!(call.ending, Ending::Dropped)
        || grant.ended_at().is_some()
}
