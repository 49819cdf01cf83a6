//! When a claim ends, and "Delayed requests" in `docs/guarantees.md`.

use std::ops::Range;
use std::time::Duration;

use idem_core::protocol::ReleaseReply;

use super::super::history::{Call, Exchange, Role};
use super::super::service::overlaps;
use super::super::store::{Reply, Request};
use super::Ruling::{self, NotApplicable};
use super::overload::PRIORITIZED_CALLS;
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] =
    &[Check::Grant("a claim is completed, released or withdrawn soon after the store allows it", is_ended)];

/// A withdrawal is first resent after at least this time, and a shutdown waits only for that resend.
const FIRST_RESEND: Duration = Duration::from_millis(200);
/// A withdrawal is not resent in the last part of its lease.
const LAST_RESEND: Duration = Duration::from_millis(500);

fn is_ended(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    if grant.crashed_at().is_some() {
        return NotApplicable;
    }
    let freed_at = [grant.ended_at(), grant.superseded_at(), grant.lost_at()].into_iter().flatten().min();
    let is_freed_by = |deadline| freed_at.is_some_and(|at| at <= deadline);
    let deadline = deadline_to_end(run, grant);
    let extended = || deadline + time_for_others(run, &(grant.at..deadline));
    let exit = run.exit(grant.call);
    Ruling::of(is_freed_by(deadline))
        .excuse("it arrived after the last resend of its withdrawal", || is_overtaken_for_good(run, grant))
        .excuse("other writes were ahead", || is_freed_by(extended()))
        .excuse("its process exited", || exit.unfinished != Some(0) && exit.at <= extended())
}

fn deadline_to_end(run: &Run<'_>, grant: &Grant<'_>) -> Duration {
    let call = grant.call;
    let operation = run.operation(call);
    let done_at =
        if grant.is_used { call.running().map_or(call.ended, |running| running.end) } else { call.claiming().end };
    let is_late = operation.callers.polled_every.is_some();
    let due_at = if is_late { call.ended } else { done_at }.max(grant.at);
    // Resends of a withdrawal that has found nothing are up to half a lease apart.
    let resend = if early_withdrawals(grant).next().is_some() { operation.lease() / 2 } else { Duration::ZERO };
    run.end_of_calm(call, due_at, run.write_recovery() + resend)
}

/// Returns how long the store needs for the writes of all calls in `period`, which a fault or a shutdown can pile up.
fn time_for_others(run: &Run<'_>, period: &Range<Duration>) -> Duration {
    let others = run.history.calls.iter().filter(|other| overlaps(&(other.began..other.ended), period));
    // A payout's first requests about provider keys have the same priority as outcomes.
    let cost = |other: &Call| run.operation(other).cost() * if other.role == Role::Job { PRIORITIZED_CALLS } else { 1 };
    run.service.backend.time_for(others.map(cost).sum())
}

/// Returns the withdrawals that reached the store before their claim.
fn early_withdrawals<'a>(grant: &Grant<'a>) -> impl Iterator<Item = &'a Exchange> {
    let withdrawals = grant.exchanges().filter(|exchange| matches!(exchange.request, Request::Release(_)));
    withdrawals.filter(|exchange| exchange.applied_at.is_some_and(|at| at <= grant.at))
}

/// Returns whether a delayed claim has arrived after the last resend of its withdrawal that could reach the store.
pub(super) fn is_overtaken_for_good(run: &Run<'_>, grant: &Grant<'_>) -> bool {
    let call = grant.call;
    let Some(withdrawn_at) = early_withdrawals(grant).next().map(|exchange| exchange.sent_at) else {
        // A copy of the claim can also arrive after the reply to a retry, which leaves nothing to withdraw.
        let is_answered_retry = |it: &Exchange| {
            let is_retry = matches!(it.request, Request::Claim(_)) && it.sent_at > grant.sent_at;
            is_retry && it.received_at.is_some_and(|at| at <= grant.at)
        };
        return !grant.is_used && grant.exchanges().any(is_answered_retry);
    };
    // The resends end once the store has accepted a release, which may have ended an earlier copy of the claim.
    let is_accepted =
        |it: &Exchange| matches!(it.reply(), Some(Reply::Release(ReleaseReply::Released | ReleaseReply::Unknown)));
    if early_withdrawals(grant).any(is_accepted) {
        return true;
    }
    let lease_end = call.claiming().end.min(withdrawn_at) + run.operation(call).lease();
    let resent_until = lease_end.saturating_sub(LAST_RESEND);
    let latency = run.service.backend.latency();
    let is_too_late = run.end_of_calm(call, grant.at, latency) >= resent_until;
    let is_cut_short = grant.at > withdrawn_at + FIRST_RESEND && run.exit(call).at < deadline_to_end(run, grant);

    // The next resend can also fall into a fault or a pause that lasts until the resends end.
    let is_first_resend = early_withdrawals(grant).count() == 1;
    let pause = if is_first_resend { FIRST_RESEND } else { lease_end.saturating_sub(grant.at) / 2 };
    let gap = pause + FIRST_RESEND + latency;
    let free_at = run.end_of_calm(call, grant.at, gap).saturating_sub(gap);
    let is_resend_blocked = free_at > grant.at && free_at + run.recovery() >= resent_until;
    is_too_late || is_cut_short || is_resend_blocked
}
