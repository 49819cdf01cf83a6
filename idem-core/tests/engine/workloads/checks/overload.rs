//! "Overload" in `docs/guarantees.md`.

use std::time::Duration;

use idem_core::{ErrorKind, StoreErrorKind};

use super::super::history::{Call, Ending, Role};
use super::super::service::{BatchKind, Client, Load, Operation, Setting};
use super::super::store::Request;
use super::{Check, Run};

pub(super) const CHECKS: &[Check] = &[
    Check::Call("no operation starves another", is_not_starved),
    Check::Call("a call waits for at most 30 times `store_timeout`", waits_within_limit),
    Check::Call("an outcome goes ahead of new calls", records_promptly),
    Check::Call("the first nested calls of a body go ahead of new calls", nests_promptly),
    Check::Process("under sustained overload, calls are refused early and the others are served", sheds_load),
];

/// The requests that admission control lets in at once on a slow store.
const BASE_WINDOW: u32 = 64;
const MAX_WAIT: u32 = 30;
/// Refusals end after this many timeouts without one.
const REFUSAL_TIMEOUTS: u32 = 5;
/// Fewer callers that give up cannot get any call refused.
const MIN_IMPATIENT: usize = 4;
pub(super) const PRIORITIZED_CALLS: u32 = 256;

/// Returns whether the table of conditions allows a call to fail although its store is replying.
pub(super) fn may_be_refused(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    if claiming.end >= claiming.start + run.timeout * MAX_WAIT {
        return true;
    }
    let is_queue_long = run.is_busy(&claiming) || run.is_paused(call, &claiming);
    if run.is_busy(&claiming) && may_time_out(run, call) {
        return true;
    }
    let peers = || run.history.calls.iter().filter(|it| (it.operation, it.process) == (call.operation, call.process));
    let recent = call.ended.saturating_sub(run.timeout * (REFUSAL_TIMEOUTS + 1))..=call.ended;
    let keeps_refusing = |other: &Call| {
        let was_refused = other.has_store_error() && other.ended < call.ended && recent.contains(&other.ended);
        was_refused || other.abandoned_at.is_some_and(|at| recent.contains(&at))
    };
    let mut impatient = peers().filter(|other| other.abandoned_at.is_some_and(|at| at <= call.ended));
    is_queue_long
        && call.role != Role::Nested
        && impatient.nth(MIN_IMPATIENT - 1).is_some()
        && peers().any(keeps_refusing)
}

/// Returns whether a call's claim has timed out because it needs more than the one round trip that admission allows for.
fn may_time_out(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    let mut sent = run.history.exchanges_of(&call.identity).filter(|exchange| claiming.contains(&exchange.sent_at));
    let takes_two = sent.any(|exchange| matches!(exchange.request, Request::Probe(_)));
    let is_timeout = call.kind() == Some(ErrorKind::Store(StoreErrorKind::Ambiguous));
    // Behind a cache, a claim first waits for a concurrent one of its process.
    let is_second = run.service.backend.is_cached && run.has_concurrent_duplicate(call);
    is_timeout && (takes_two || is_second || run.is_inattentive(call, &claiming))
}

/// Returns the time that a call may need beyond its body on a store that is merely busy.
fn allowance(run: &Run<'_>, call: &Call) -> Option<Duration> {
    let backend = run.service.backend;
    let mut queue = run.time_for_waves();
    for load in run.loads_in(&call.claiming()) {
        let width = match load.load {
            Load::Batch { width, kind: BatchKind::Payout, .. } => width.min(PRIORITIZED_CALLS),
            // A call with lookups waits for all the work that has begun, so only the scoreboard limits its latency.
            _ if run.is_migrating(call) => return None,
            Load::Batch { width, kind: BatchKind::Nested, .. } => width.max(PRIORITIZED_CALLS),
            _ => 2 * BASE_WINDOW,
        };
        queue += backend.time_for(width * load.cost());
    }
    let rounds = if run.is_migrating(call) { 2 } else { 1 };
    Some((run.timeout + queue) * rounds + run.operation(call).wait())
}

fn is_not_starved(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    let is_light = call.role == Role::Interactive && !matches!(run.operation(call).load, Load::Surge(_));
    // Another check decides whether a call may time out.
    if !is_light || may_time_out(run, call) || !run.is_undisturbed(call, &claiming) {
        return true;
    }
    allowance(run, call).is_none_or(|allowance| claiming.end <= claiming.start + allowance)
}

fn waits_within_limit(run: &Run<'_>, call: &Call) -> bool {
    let claiming = call.claiming();
    let rounds = if run.is_migrating(call) { 3 } else { 1 };
    let limit = run.timeout * (MAX_WAIT + 3) * rounds + run.operation(call).wait();
    run.is_inattentive(call, &claiming) || claiming.end <= claiming.start + limit
}

fn records_promptly(run: &Run<'_>, call: &Call) -> bool {
    let Some(body) = call.protected_body() else { return true };
    let recording = body.period.end..call.ended;
    // Large results have a queue of their own, and the requests about provider keys share that of outcomes.
    let competes = |load: &Operation| {
        load.has(Setting::ProviderKey) || matches!(load.load, Load::Batch { kind: BatchKind::Payout, .. })
    };
    let is_exempt = run.has(call, Setting::LargeResult) || run.loads_in(&recording).any(competes);
    is_exempt
        || !run.is_undisturbed(call, &recording)
        || recording.end <= recording.start + run.timeout + run.time_for_waves()
}

fn nests_promptly(run: &Run<'_>, call: &Call) -> bool {
    let operation = run.operation(call);
    let claiming = call.claiming();
    let Load::Batch { width, .. } = operation.load else { return true };
    // A pool sheds admitted requests regardless of their priority.
    let is_pooled = run.service.backend.client != Client::Multiplexed;
    if call.role != Role::Nested || is_pooled || run.is_migrating(call) || !run.is_undisturbed(call, &claiming) {
        return true;
    }
    let earlier = run.history.calls[..call.index].iter().filter(|other| other.operation == call.operation).count();
    let own_queue = run.service.backend.time_for(width.min(PRIORITIZED_CALLS) * operation.cost());
    earlier > PRIORITIZED_CALLS as usize || claiming.end <= claiming.start + run.timeout * 2 + own_queue * 2
}

fn sheds_load(run: &Run<'_>, process: usize) -> bool {
    let Some(index) = run.service.operations.iter().position(|it| matches!(it.load, Load::Surge(_))) else {
        return true;
    };
    let surge = &run.service.operations[index];
    let own = &run.service.processes[process];
    let faults = run.service.faults.iter().map(|fault| &fault.period);
    let is_simple = faults.chain(&own.pauses).all(|trouble| trouble.start > surge.period.end)
        && own.period.end >= surge.period.end
        && run.service.processes.iter().filter(|other| other.period.start <= surge.period.end).count() == 1
        && own.period.start.is_zero()
        && run.loads_in(&surge.period).count() == 1;
    // Callers time out for a few seconds before refusals begin.
    let settled = surge.period.start + run.timeout * 6..surge.period.end.saturating_sub(run.timeout * 2);
    let calls = || run.history.calls.iter().filter(|call| call.operation == index && settled.contains(&call.began));
    let late = calls().filter(|call| call.abandoned_at.is_some()).count();
    let served =
        calls().filter(|call| call.abandoned_at.is_none() && !matches!(call.ending, Ending::Refused(_))).count();
    !is_simple || (served > 0 && late * 20 <= calls().count() && served * 4 >= calls().count())
}
