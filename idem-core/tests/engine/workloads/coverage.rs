//! Counts the services in which each ingredient had an effect, so that no check passes for lack of cases.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;

use idem_core::ErrorKind;
use idem_core::protocol::{ClaimReply, CompleteReply, RenewReply};

use super::checks::{Grant, Run};
use super::history::{BodyExit, Call, Ending, Role, Verdict};
use super::service::{FaultKind, Setting};
use super::store::Reply;

#[derive(Debug, Default)]
pub(super) struct Coverage(BTreeMap<String, usize>);

const ERRORS: [ErrorKind; 11] = [
    ErrorKind::InFlight,
    ErrorKind::Mismatch,
    ErrorKind::UnknownOutcome,
    ErrorKind::Exhausted,
    ErrorKind::LeaseLost,
    ErrorKind::ShutDown,
    ErrorKind::Unrecorded,
    ErrorKind::ResultNotKept,
    ErrorKind::Corrupt,
    ErrorKind::Config,
    ErrorKind::NotDurable,
];

const FAULTS: [FaultKind; 10] = [
    FaultKind::Stall,
    FaultKind::Slow(2),
    FaultKind::Partition,
    FaultKind::Delay(Duration::ZERO),
    FaultKind::Down,
    FaultKind::Failover,
    FaultKind::Full,
    FaultKind::Denied,
    FaultKind::Misconfigured,
    FaultKind::Corrupt,
];

impl Coverage {
    pub(super) fn of(run: &Run<'_>) -> Self {
        let has_error = |kind| run.history.calls.iter().any(|call| call.kind() == Some(kind));
        let errors = ERRORS.map(|kind| (format!("a call that fails with {kind:?}"), has_error(kind)));
        let meets = |kind| {
            let mut faults =
                run.history.calls.iter().flat_map(|call| run.faults(call).filter(|it| it.period.contains(&call.began)));
            faults.any(|fault| discriminant(&fault.kind) == discriminant(&kind))
        };
        let faults = FAULTS.map(|kind| (format!("a call during a fault like {kind:?}"), meets(kind)));
        let others = effects_on_calls(run).into_iter().chain(effects_on_records(run));
        let effects = others.map(|(effect, is_present)| (effect.to_owned(), is_present)).chain(errors).chain(faults);
        Self(effects.map(|(effect, is_present)| (effect, usize::from(is_present))).collect())
    }

    pub(super) fn add(&mut self, other: Self) {
        for (effect, services) in other.0 {
            *self.0.entry(effect).or_default() += services;
        }
    }

    pub(super) fn assert_complete(&self) {
        let missing: Vec<_> = self.0.iter().filter(|(_, services)| **services == 0).map(|(name, _)| name).collect();
        assert!(missing.is_empty(), "no service had {missing:?}");
    }
}

fn effects_on_calls(run: &Run<'_>) -> Vec<(&'static str, bool)> {
    let any = |matches: &dyn Fn(&Call) -> bool| run.history.calls.iter().any(matches);
    let exits = |exit| any(&|call| call.body.as_ref().is_some_and(|body| body.exit == exit));
    let finds =
        |is_charged| any(&|call| call.lookup.as_ref().and_then(|it| it.finding).is_some_and(|it| it.1 == is_charged));
    let is_replayed = |call: &Call| matches!(call.ending, Ending::Returned { source, .. } if source != call.index);
    let is_served = |call: &Call| matches!(call.ending, Ending::Returned { .. });
    let meets_fault = |call: &Call| run.faults_in(call, &call.claiming()).next().is_some();
    let outlasts_fault = |call: &Call| run.faults_in(call, &call.claiming()).any(|it| run.is_harmless(it, call));
    let outlasts_lease = |call: &Call| call.running().is_some_and(|it| it.end > it.start + run.operation(call).lease());
    let is_delayed_lookup = |call: &Call| call.lookup.is_some() && run.operation(call).recover_after().is_some();
    let stopped_at = |call: &Call| run.history.exits[call.process].stopped_at;
    vec![
        ("a rejected body", exits(BodyExit::Rejected)),
        ("a stored error", exits(BodyExit::Kept)),
        ("a panic", exits(BodyExit::Panicked)),
        ("a cancelled body", exits(BodyExit::Dropped)),
        ("a body that outlasts its lease", any(&|call| is_served(call) && outlasts_lease(call))),
        ("a recovered result", finds(true)),
        ("a lookup that finds nothing", finds(false)),
        ("a call that is told to wait for `recover_after`", any(&Call::is_settling)),
        ("a delayed lookup with clocks far apart", !run.service.clock_offset.is_zero() && any(&is_delayed_lookup)),
        (
            "a delayed lookup under `max_attempts`",
            any(&|call| is_delayed_lookup(call) && run.operation(call).max_attempts().is_some()),
        ),
        (
            "a second provider key",
            any(&|call| call.charge().and_then(|it| it.key.as_ref()).is_some_and(|it| it.ends_with("-1"))),
        ),
        ("a provider key that cannot be read", any(&Call::lacks_provider_key)),
        ("a detached call that outlives its caller", any(&|call| call.abandoned_at.is_some() && is_served(call))),
        ("a replay after waiting", any(&|call| is_replayed(call) && has_waited(run, call))),
        ("a replay from the cache", any(&|call| is_replayed(call) && call.ended == call.began)),
        ("a replay during a migration", any(&|call| is_replayed(call) && run.is_migrating(call))),
        ("a late poll", any(&|call| is_served(call) && run.operation(call).callers.polled_every.is_some())),
        (
            "a call that outlasts a pause",
            any(&|call| is_served(call) && run.is_paused(call, &(call.began..call.began))),
        ),
        ("a call that outlasts a short fault", any(&|call| is_served(call) && outlasts_fault(call))),
        ("a call that fails closed", any(&|call| call.has_store_error() && meets_fault(call))),
        ("a call that fails open", any(&Call::ran_unprotected)),
        ("a call that overload refuses", any(&|call| call.has_store_error() && !meets_fault(call))),
        (
            "an interactive call during a batch",
            any(&|it| it.role == Role::Interactive && run.is_loaded(&it.claiming())),
        ),
        ("a nested call during a shutdown", any(&|call| call.role == Role::Nested && call.began > stopped_at(call))),
        (
            "an unrecorded result",
            any(&|it| {
                it.protected_body().is_some()
                    && !run.has(it, Setting::DiscardResult)
                    && matches!(it.ending, Ending::Returned { is_recorded: false, .. })
            }),
        ),
    ]
}

fn has_waited(run: &Run<'_>, call: &Call) -> bool {
    let own = run.history.exchanges_of(&call.identity).filter(|exchange| exchange.call == Some(call.index));
    let mut replies = own.filter_map(|exchange| exchange.reply());
    !run.operation(call).wait().is_zero() && replies.any(|it| matches!(it, Reply::Claim(ClaimReply::InFlight { .. })))
}

fn effects_on_records(run: &Run<'_>) -> Vec<(&'static str, bool)> {
    let replies = |matches: fn(&Reply) -> bool| run.history.exchanges.iter().filter_map(|it| it.reply()).any(matches);
    let settles = |verdict| {
        let mut settlements = run.history.keys.values().flat_map(|key| &key.settlements);
        settlements.any(|settlement| settlement.verdict == verdict && settlement.is_confirmed)
    };
    let is_taken_over_in_a_pause = |grant: &Grant<'_>| {
        grant.is_used && grant.superseded_at().is_some_and(|at| run.is_paused(grant.call, &(at..at)))
    };
    vec![
        ("a second shard", run.history.exchanges.iter().any(|exchange| exchange.server == 1)),
        ("a withdrawn claim", run.grants().any(|grant| !grant.is_used)),
        ("an expired lease", run.grants().any(|grant| grant.expiries().next().is_some())),
        ("a takeover from a frozen process", run.grants().any(is_taken_over_in_a_pause)),
        (
            "a claim that arrives after its withdrawal",
            replies(|reply| matches!(reply, Reply::Claim(ClaimReply::Stale))),
        ),
        ("a record that a renewal restores", replies(|reply| matches!(reply, Reply::Renew(RenewReply::Restored)))),
        ("a record that a result restores", replies(|reply| matches!(reply, Reply::Complete(CompleteReply::Restored)))),
        ("a settled charge", settles(Verdict::Completed)),
        ("a rejected attempt", settles(Verdict::Rejected)),
        ("a rejection that is undone", settles(Verdict::Undone)),
    ]
}
