//! "Ownership and leases" in `docs/guarantees.md`.

use std::ops::Range;
use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::{Complete, CompleteReply, RenewReply};

use super::super::history::{BodyExit, Call, Ending, Exchange};
use super::super::service::{Client, Setting, overlaps};
use super::super::store::{Reply, Request};
use super::Ruling::{self, Broken, Held, NotApplicable};
use super::causes::extend;
use super::results::leaves_unknown;
use super::withdrawals::is_overtaken_for_good;
use super::{Check, Grant, Run};

/// If one of these is broken, a body can run twice without a cause.
pub(super) const CRITICAL: &[Check] = &[
    Check::Grant("a body that was taken over while its process was paused does not resume", stays_paused),
    Check::Grant("after its lease, an owner restores nothing", restores_only_in_time),
];

pub(super) const CHECKS: &[Check] = &[
    Check::Grant("a body starts with a third of its lease, and does not overestimate it", starts_in_time),
    Check::Grant("a lease expires only for a documented cause", expires_with_cause),
    Check::Grant("renewal stops when the body is dropped or `max_run` has elapsed", stops_renewing),
    Check::Grant("a body is cancelled when `cancel_on` says so", is_cancelled_in_time),
    Check::Call("a call fails with `LeaseLost` only if it has lost its lease", loses_lease_with_cause),
    Check::Grant("an owner restores a record that the store has lost", restores_lost_record),
    Check::Grant("during its lease, a result restores a record that the store has lost", restores_with_result),
];

fn lease(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    run.operation(grant.call).lease()
}

/// Returns how late a renewal can be on a healthy store.
fn renewal_lag(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    let backend = run.service.backend;
    lease(run, grant) / 32 + backend.latency() * 2 + backend.time_to_connect()
}

/// Returns a time until which the owner is certain of its lease, given the replies that it has by `now`.
pub(super) fn certain_until(run: &Run<'_>, grant: &Grant<'_>, now: Duration) -> Duration {
    let lease = lease(run, grant);
    // The owner counts from when it began a renewal, which is up to one timeout before that was sent.
    let timeout = run.timeout.min(lease / 3);
    let is_known = |renewal: &&Exchange| {
        let is_in_time = renewal.received_at.is_some_and(|at| at < now && at < renewal.sent_at + timeout / 2);
        is_in_time && matches!(renewal.reply(), Some(Reply::Renew(RenewReply::Renewed)))
    };
    let renewed_at = grant.extensions().filter(is_known).map(|it| it.sent_at).max().unwrap_or(grant.call.began);
    (renewed_at + lease * 9 / 10).saturating_sub(timeout)
}

fn starts_in_time(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let Some(body) = grant.body() else { return NotApplicable };
    if body.lease_left < lease(run, grant) / 3 {
        return Broken;
    }
    let start = body.period.start;
    Ruling::of(grant.expiry_as_of(start).is_some_and(|expiry| start + body.lease_left <= expiry))
        .excuse("the store lost the record", || grant.lost_at().is_some_and(|at| at <= start))
}

fn expires_with_cause(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    let lease = lease(run, grant);
    let lag = renewal_lag(run, grant);
    let has_cause = |expiry: Duration| {
        let last_lease = expiry.saturating_sub(lease)..expiry;
        let renewal_due_at = expiry.saturating_sub(lease * 2 / 3);
        let renewable_until = renewal_due_at + lag;
        let has_crashed = grant.crashed_at().is_some_and(|at| at <= expiry) || run.exit(call).at <= expiry;
        let hangs_at = run.operation(call).max_run().map(|max_run| call.began + max_run);
        let has_hung = hangs_at.is_some_and(|at| at <= renewable_until);
        let is_cut_off = blocked_time(run, grant, &last_lease) + lag >= lease * 2 / 3;

        let is_held_up_until =
            |at| at < expiry && at <= renewable_until + blocked_time(run, grant, &(renewal_due_at..at));
        // Nobody renews a claim whose call does not know that it has it.
        let is_unread = call.running().is_none_or(|running| !grant.is_used || running.start >= renewable_until);
        let is_delayed = || !run.is_undisturbed(call, &(grant.sent_at..expiry)) || run.is_loaded(&last_lease);
        Ruling::of(has_crashed || has_hung || is_cut_off)
            .excuse("a fault held up the last renewal before `max_run`", || hangs_at.is_some_and(is_held_up_until))
            .excuse("the store lost the record", || grant.lost_at().is_some_and(|at| at <= expiry))
            .excuse("its grant was not read in time", || is_unread && is_delayed())
            .excuse("it arrived after the last resend of its withdrawal", || is_overtaken_for_good(run, grant))
    };
    Ruling::worst(grant.expiries().map(has_cause))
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

fn stops_renewing(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let hangs_at = run.operation(grant.call).max_run().map(|max_run| grant.sent_at + max_run);
    let Some(stop) = [grant.crashed_at(), hangs_at].into_iter().flatten().min() else { return NotApplicable };
    // A renewal may already be waiting for its connection.
    let deadline = run.end_of_calm(grant.call, stop, (lease(run, grant) / 3).min(run.timeout));
    Ruling::of(grant.extensions().all(|renewal| renewal.sent_at <= deadline))
        .excuse("it was paused or polled late", || run.is_inattentive(grant.call, &(stop..deadline)))
}

fn stays_paused(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    let Some((body, superseded_at)) = grant.body().zip(grant.superseded_at()) else { return NotApplicable };
    let Some(pause) = run.pauses(call).iter().find(|pause| pause.contains(&superseded_at)) else {
        return NotApplicable;
    };
    let has_expired_earlier = grant.expiries().any(|at| at < pause.start);
    if has_expired_earlier || body.period.start >= pause.end || run.has(call, Setting::NeverCancel) {
        return NotApplicable;
    }
    let finished_at = (body.exit != BodyExit::Dropped).then_some(body.period.end);
    let steps = [body.charge.as_ref().map(|charge| charge.at), finished_at];
    let Some(resumed_at) = steps.into_iter().flatten().find(|at| *at >= pause.end) else { return Held };

    let before = pause.start.saturating_sub(lease(run, grant))..pause.start;
    let was_failing =
        run.obstacles(call).iter().any(|it| it != pause && overlaps(&extend(it, run.recovery()), &before));
    let has_tried = resumed_at >= pause.end + run.timeout * 4
        && !run.is_undisturbed(call, &(pause.end + run.timeout * 2..resumed_at));
    // The owner makes its one check at its own deadline, which is a little before the store's.
    let extended_at = grant.extensions().map(|it| it.sent_at).max().unwrap_or(grant.sent_at);
    let own_deadline = (extended_at + lease(run, grant) * 99 / 100).saturating_sub(Duration::from_millis(2));
    let has_hung = run.operation(call).max_run().is_some_and(|max_run| call.began + max_run <= own_deadline);
    Broken
        .excuse("its renewals were already failing", || was_failing)
        .excuse("the store did not reply to the check", || has_tried)
        .excuse("the store lost the record", || grant.lost_at().is_some())
        .excuse("`max_run` had ended its lease", || has_hung && own_deadline <= pause.start)
}

fn is_cancelled_in_time(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    let Some(body) = grant.body() else { return NotApplicable };
    if run.has(call, Setting::NeverCancel) {
        return Ruling::of(body.exit != BodyExit::Dropped || matches!(call.ending, Ending::Dropped));
    }
    let lag = renewal_lag(run, grant);
    let ends_by = |deadline| body.period.end <= deadline;
    let expired_at = grant.expiries().next().filter(|_| run.has(call, Setting::CancelOnExpiry));
    let by_expiry = expired_at.map(|at| {
        // After `max_run`, an expiry during an outage looks like a pause too.
        let is_checked = run.operation(call).max_run().is_some() && !run.is_undisturbed(call, &(at..at));
        Ruling::of(ends_by(at + lag))
            .excuse("a pause made it check for a takeover", || run.is_paused(call, &(at..at + lag)))
            .excuse("`max_run` made it check for a takeover", || is_checked && ends_by(at + lag + run.timeout * 5))
    });
    let next_renewal = lease(run, grant) * 3 / 8 + run.recovery() + lag;
    let by_takeover = grant.superseded_at().map(|at| Ruling::of(ends_by(run.end_of_calm(call, at, next_renewal))));
    Ruling::worst(by_expiry.into_iter().chain(by_takeover))
        .excuse("it was polled late", || run.is_polled_late(call))
        .excuse("the store lost the record", || grant.lost_at().is_some())
}

fn loses_lease_with_cause(run: &Run<'_>, call: &Call) -> Ruling {
    if call.kind() != Some(ErrorKind::LeaseLost) {
        return NotApplicable;
    }
    let Some(grant) = run.grant(call) else { return Broken };
    let lease = lease(run, grant);
    let is_hung = run.operation(call).max_run().is_some_and(|max_run| call.ended >= call.began + max_run);
    // The owner's own clock decides this, and a lost reply leaves it behind the store's.
    let seems_expired = is_hung || !run.is_undisturbed(call, &(call.ended.saturating_sub(lease)..call.ended));
    let is_superseded = grant.superseded_at().is_some_and(|at| at <= call.ended);
    let ended_after_lookup = run.operation(call).recover_after().is_some() && call.body.is_none();
    let heeds_expiry = run.has(call, Setting::CancelOnExpiry) || ended_after_lookup;
    Ruling::of(is_superseded || (heeds_expiry && seems_expired))
        .excuse("the store lost the record", || grant.lost_at().is_some())
}

fn restores_lost_record(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    let Some((body, lost_at)) = grant.body().zip(grant.lost_at()) else { return NotApplicable };
    let has_outcome = matches!(body.exit, BodyExit::Succeeded | BodyExit::Kept) || leaves_unknown(run, call, body);
    if !body.period.contains(&lost_at) || !has_outcome {
        return NotApplicable;
    }
    let lifetime = call.began..call.ended;
    let obstacles = run.obstacles(call).iter().filter(|it| overlaps(&extend(it, run.recovery()), &lifetime)).count();
    let is_lease_valid = obstacles == 1
        && lease(run, grant) > run.timeout
        && !run.is_inattentive(call, &lifetime)
        && run.operation(call).max_run().is_none();
    let is_contested = run.grants_of_key(call).any(|other| other.call.index != call.index && other.at > grant.at);
    Ruling::of(grant.ended_at().is_some())
        .excuse("another call claimed the key", || is_contested)
        .excuse("the failover brought back a live claim", || grant.is_lost_to_a_live_claim())
        .excuse("the key was settled", || !run.history.keys[&call.identity].settlements.is_empty())
        .excuse("it was dropped", || matches!(call.ending, Ending::Dropped))
        .excuse("its lease may have expired", || !is_lease_valid)
}

fn restores_with_result(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let restores = |exchange: &Exchange| match exchange.reply() {
        Some(Reply::Complete(CompleteReply::Restored)) => Held,
        Some(Reply::Complete(CompleteReply::Absent)) => {
            let is_in_lease = exchange.sent_at < certain_until(run, grant, exchange.sent_at);
            if is_in_lease { Broken } else { NotApplicable }
        }
        _ => NotApplicable,
    };
    Ruling::worst(grant.results().map(|(exchange, _)| restores(exchange)))
}

fn restores_only_in_time(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let may_restore = |exchange: &&Exchange| {
        let is_result = matches!(exchange.request, Request::Complete(Complete { restore: true, .. }));
        is_result || matches!(exchange.reply(), Some(Reply::Renew(RenewReply::Restored)))
    };
    let is_in_lease = |restoration: &Exchange| {
        let is_known = |renewal: &&Exchange| renewal.received_at.is_some_and(|at| at <= restoration.sent_at);
        let renewed_at = grant.extensions().filter(is_known).map(|it| it.sent_at).max().unwrap_or(grant.sent_at);
        let expiry = renewed_at + lease(run, grant);
        // A request that waits for its connection is cancelled only when its timeout is noticed.
        Ruling::of(restoration.sent_at <= expiry)
            .excuse("it was paused or polled late", || run.is_inattentive(grant.call, &(expiry..expiry)))
    };
    Ruling::worst(grant.exchanges().filter(may_restore).map(is_in_lease))
}
