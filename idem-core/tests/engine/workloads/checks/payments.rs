//! What the provider's ledger may hold, and which keys the provider may receive.

use std::time::Duration;

use super::super::history::{BodyExit, Call, Settlement, Verdict};
use super::super::service::{FaultKind, Setting, overlaps};
use super::causes::extend;
use super::results::is_record_lost;
use super::{Check, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("`at_most_once` and provider keys charge an order once", is_charged_once),
    Check::Call("a provider key changes after a decline or a rejection", uses_a_fresh_key),
    Check::Call("`with_provider_key` outlasts three timeouts of outage, and 30 of overload", gets_its_key),
];

/// Returns whether a failover may have lost a counter or a finding of provider keys before the given time.
fn may_lose_counter(run: &Run<'_>, call: &Call, before: Duration) -> bool {
    let mut failovers = run.service.faults.iter().filter(|fault| fault.kind == FaultKind::Failover);
    run.has(call, Setting::ProviderKey) && failovers.any(|failover| failover.period.end <= before)
}

fn is_charged_once(run: &Run<'_>, call: &Call) -> bool {
    let is_guarded = run.has(call, Setting::AtMostOnce) || run.has(call, Setting::ProviderKey);
    let Some(charge) = call.charge().filter(|_| is_guarded && call.has_charged()) else { return true };
    let earlier_charges = run.history.duplicates_of(call).filter(|other| other.has_charged());
    let Some(first) = earlier_charges.filter_map(Call::charge).map(|it| it.at).filter(|at| *at <= charge.at).min()
    else {
        return true;
    };
    let calls = || run.history.calls_of(&call.identity);
    // A lookup that found nothing while the first request was still to come is a wrong resolution.
    let is_premature = |at: Duration| at <= first;
    let has_expired = run.grants_of_key(call).any(|grant| grant.expiries().any(is_premature));
    let is_wrong = |settlement: &Settlement| match settlement.verdict {
        Verdict::Completed => false,
        Verdict::Rejected => has_expired && is_premature(settlement.period.start),
        Verdict::Undone => {
            !settlement.is_confirmed || calls().any(|other| overlaps(&other.claiming(), &settlement.period))
        }
    };
    let mut findings = calls().filter_map(|other| other.lookup.as_ref()?.finding);
    let settlements = run.history.keys[&call.identity].settlements.iter();

    settlements.filter(|settlement| settlement.period.start <= charge.at).any(is_wrong)
        || (has_expired && findings.any(|(at, is_found)| !is_found && is_premature(at)))
        || !calls().all(|other| run.is_protected(other))
        || is_record_lost(run, call, &(Duration::ZERO..charge.at))
        || may_lose_counter(run, call, charge.at)
}

fn uses_a_fresh_key(run: &Run<'_>, call: &Call) -> bool {
    let Some(key) = call.charge().and_then(|charge| charge.key.as_ref()) else { return true };
    let start = call.claiming().end;
    if !run.history.calls_of(&call.identity).all(|other| run.is_protected(other)) || may_lose_counter(run, call, start)
    {
        return true;
    }
    let is_spent = |other: &Call| {
        let Some(body) = &other.body else { return false };
        let has_same_key = body.charge.as_ref().is_some_and(|charge| charge.key.as_ref() == Some(key));
        let is_declined = body.exit == BodyExit::Rejected && body.period.end <= start;
        let mut settlements = run.history.keys[&call.identity].settlements.iter();
        let is_rejected = settlements.any(|settlement| {
            let is_between = body.period.end <= settlement.period.start && settlement.period.end <= call.began;
            settlement.verdict == Verdict::Rejected && settlement.is_confirmed && is_between
        });
        has_same_key && (is_declined || is_rejected)
    };
    !run.history.duplicates_of(call).any(is_spent)
}

fn gets_its_key(run: &Run<'_>, call: &Call) -> bool {
    let Some(body) = &call.body else { return true };
    let BodyExit::LacksProviderKey(since) = body.exit else { return true };
    let tried = since..body.period.end;
    // The counters are spread over all shards.
    let faults = || run.service.faults.iter().filter(|fault| overlaps(&extend(&fault.period, run.recovery()), &tried));
    // A pause that falls between two tries uses up the patience as an outage does.
    let is_outage = faults().any(|fault| !matches!(fault.kind, FaultKind::Slow(_))) || run.is_paused(call, &tried);
    let patience = if is_outage { 3 } else { 30 };
    let lacks_replica = run.operation(call).is_replicated() && faults().any(|fault| fault.kind == FaultKind::Failover);
    faults().any(|fault| fault.kind.is_refusal()) || lacks_replica || tried.end >= tried.start + run.timeout * patience
}
