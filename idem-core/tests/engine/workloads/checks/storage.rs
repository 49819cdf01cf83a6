//! What the options of `Policy` say about storing a claim or a result.

use std::time::Duration;

use idem_core::protocol::{Confirm, ConfirmReply, Written};

use super::super::history::{Call, Ending, Exchange};
use super::super::service::Setting;
use super::super::store::{Reply, Request, retention_of};
use super::Ruling::{self, NotApplicable};
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Grant("a result is stored for its retention", is_retained),
    Check::Grant("a result is stored unless `discard_result` is set", is_discarded_on_request),
    Check::Grant("under a durability level, a body starts only once its claim is confirmed", awaits_confirmation),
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

/// Returns whether the call's process has learned by the given time that a write to its key is durable.
fn is_confirmed(run: &Run<'_>, call: &Call, by: Duration, selects: impl Fn(Written) -> bool) -> bool {
    let confirms = |exchange: &Exchange| {
        let is_selected = matches!(exchange.request, Request::Confirm(Confirm { written, .. }) if selects(written));
        let is_durable = matches!(exchange.reply(), Some(Reply::Confirm(ConfirmReply::Durable)));
        is_selected && is_durable && exchange.received_at.is_some_and(|at| (call.began..=by).contains(&at))
    };
    run.history.exchanges_of(&call.identity).filter(|exchange| exchange.process == call.process).any(confirms)
}

fn awaits_confirmation(run: &Run<'_>, grant: &Grant<'_>) -> Ruling {
    let call = grant.call;
    if !grant.is_used || !run.operation(call).is_replicated() {
        return NotApplicable;
    }
    let is_own_claim = |written| written == Written::Claim(grant.token);
    Ruling::of(is_confirmed(run, call, call.claiming().end, is_own_claim))
        .excuse("the old store is exempt", || run.is_exempt_from_level(call, grant.server))
}

fn is_durable_truthfully(run: &Run<'_>, call: &Call) -> Ruling {
    if !matches!(call.ending, Ending::Returned { is_durable: true, .. }) || !run.operation(call).is_replicated() {
        return NotApplicable;
    }
    Ruling::of(is_confirmed(run, call, call.ended, |written| written == Written::Result))
}
