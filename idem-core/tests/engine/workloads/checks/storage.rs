//! What the options of `Policy` say about storing a claim or a result.

use std::time::Duration;

use idem_core::Identity;
use idem_core::protocol::{Confirm, ConfirmReply, Written};

use super::super::body::LABEL;
use super::super::history::{Call, Ending, Exchange};
use super::super::service::Setting;
use super::super::store::{Reply, Request, retention_of};
use super::Ruling::{self, NotApplicable};
use super::payments::counter_of;
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Grant("a result is stored for its retention", is_retained),
    Check::Grant("a result is stored unless `discard_result` is set", is_discarded_on_request),
    Check::Grant("under a durability level, a body starts only once its claim is confirmed", awaits_confirmation),
    Check::Grant("a new provider key is sent only once its counter is as durable as the claim", confirms_counter),
    Check::Call("a result that is reported as durable has been confirmed", is_durable_truthfully),
];

fn is_retained(_: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let retention = retention_of(grant.call.index);
    Ruling::worst(grant.results().map(|(_, result)| Ruling::of(Duration::from_millis(result.retention) == retention)))
}

fn is_discarded_on_request(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let discards = run.has(grant.call, Setting::DiscardResult);
    Ruling::worst(grant.results().map(|(_, result)| Ruling::of(result.kept.payload.is_empty() == discards)))
}

/// Returns whether the call's process has learned by the given time that a write to `record` is durable.
fn is_confirmed(
    run: &Run<'_>,
    call: &Call,
    record: &Identity,
    by: Duration,
    selects: impl Fn(Written) -> bool,
) -> bool {
    let confirms = |exchange: &Exchange| {
        let is_selected = matches!(exchange.request, Request::Confirm(Confirm { written, .. }) if selects(written));
        let is_durable = matches!(exchange.reply(), Some(Reply::Confirm(ConfirmReply::Durable)));
        is_selected && is_durable && exchange.received_at.is_some_and(|at| (call.began..=by).contains(&at))
    };
    run.history.exchanges_of(record).filter(|exchange| exchange.process == call.process).any(confirms)
}

fn awaits_confirmation(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    if !grant.is_used || !run.operation(call).is_replicated() {
        return NotApplicable;
    }
    let is_own_claim = |written| written == Written::Claim(grant.token);
    Ruling::of(is_confirmed(run, call, &call.identity, call.claiming().end, is_own_claim))
        .excuse("the old store is exempt", || run.is_exempt_from_level(call, grant.server))
}

fn confirms_counter(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    let Some(charge) = call.charge().filter(|_| grant.is_used && run.operation(call).is_replicated()) else {
        return NotApplicable;
    };
    if charge.key.as_ref().is_none_or(|key| *key == call.identity.downstream_key(LABEL)) {
        return NotApplicable;
    }
    Ruling::of(is_confirmed(run, call, &counter_of(call), charge.at, |written| written == Written::Result))
        .excuse("the old store is exempt", || run.is_exempt_from_level(call, grant.server))
}

fn is_durable_truthfully(run: &Run<'_>, call: &Call) -> Ruling {
    if !matches!(call.ending, Ending::Returned { is_durable: true, .. }) || !run.operation(call).is_replicated() {
        return NotApplicable;
    }
    Ruling::of(is_confirmed(run, call, &call.identity, call.ended, |written| written == Written::Result))
}
