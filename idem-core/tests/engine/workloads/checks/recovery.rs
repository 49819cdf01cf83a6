//! When a call with `recover_after` may look an outcome up.

use std::time::Duration;

use idem_core::Error;

use super::super::history::{BodyExit, Call};
use super::Ruling::{self, NotApplicable};
use super::{Check, Grant, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("no lookup starts within a lease and `recover_after` of an error or a renewal", waits_for_its_lookup),
    Check::Call("a call waits no longer than a lease and `recover_after` for its lookup", waits_no_longer),
];

/// The store adds 2 ms to a lease, and rounds the lease, the delay and the TTL to milliseconds.
const ROUNDING: Duration = Duration::from_millis(5);

/// Returns the lease plus `recover_after`, or `None` if the operation lacks that option.
fn wait(run: &Run<'_>, call: &Call) -> Option<Duration> {
    let operation = run.operation(call);
    Some(operation.lease() + operation.recover_after()?)
}

/// Returns when the store last accepted a claim, a renewal or an outcome of `grant`, up to the given time.
fn last_write(run: &Run<'_>, grant: &Grant<'_>, until: Duration) -> Option<Duration> {
    let versions = run.history.keys[&grant.call.identity].versions.iter().filter(|version| version.at <= until);
    let mut writes = versions.filter_map(|version| Some((version.at, &run.history.exchanges[version.exchange?])));
    writes.rfind(|(_, exchange)| exchange.request.token() == Some(grant.token)).map(|(at, _)| at)
}

fn waits_for_its_lookup(run: &Run<'_>, call: &Call) -> Ruling {
    let (Some(wait), Some(own), Some(_)) = (wait(run, call), run.grant(call), &call.lookup) else {
        return NotApplicable;
    };
    let may_be_pending = |grant: &&Grant<'_>| grant.body().is_some_and(|body| body.exit != BodyExit::Rejected);
    let has_waited_for = |earlier: &Grant<'_>| {
        let Some(written_at) = last_write(run, earlier, own.at) else { return NotApplicable };
        let is_lost = || run.history.losses_of(&call.identity).any(|loss| (written_at..=own.at).contains(&loss.at));
        Ruling::of(own.at >= written_at + wait).excuse("the store lost that write", is_lost)
    };
    let others = run.grants_of_key(call).filter(|grant| grant.call.index != call.index);
    Ruling::worst(others.filter(may_be_pending).map(has_waited_for))
}

/// The reply was computed before the call ended, so the time that it names is at least `began` plus `retry_after`.
fn waits_no_longer(run: &Run<'_>, call: &Call) -> Ruling {
    let Some(retry_after) = call.error().and_then(Error::retry_after).filter(|_| call.is_settling()) else {
        return NotApplicable;
    };
    let written_at = run.grants_of_key(call).filter_map(|grant| last_write(run, grant, call.ended)).max();
    let due = written_at.zip(wait(run, call)).map(|(written_at, wait)| written_at + wait + ROUNDING);
    Ruling::of(!retry_after.is_zero() && due.is_some_and(|due| call.began + retry_after <= due))
}
