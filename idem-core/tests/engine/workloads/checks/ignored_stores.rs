//! Shows when a repeat during a migration counts as a false outage, and when it fails the daily run at once.

use std::ops::Range;
use std::time::Duration;

use idem_core::protocol::InspectReply;

use super::super::history::{Call, Ending, Exchange, History};
use super::super::process::Simulation;
use super::super::scoreboard::services;
use super::super::service::{Fault, FaultKind, Load, OLD_SERVER, Operation, Process, Service, Setting, Stage};
use super::super::store::{Reply, Request};
use super::Severity::{Critical, Noted, Tolerant};
use super::{Run, Severity, judge};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

const FALSE_OUTAGE: (&str, Severity) = ("a call runs unprotected only if its shard is down", Tolerant);
const REPEAT: (&str, Severity) = ("a body runs again only for a documented cause", Critical);
const OTHER_RESULT: (&str, Severity) = ("all calls that return a recorded result return the same one", Critical);
const SECOND_CHARGE: (&str, Severity) = ("`at_most_once` and provider keys charge an order once", Critical);

type Falsification = fn(&mut Service, &mut History);

/// Returns a service whose first process makes a call, and whose second process makes a duplicate. The old store is
/// unreachable during `partition`.
fn migration(stages: [Stage; 2], partition: Range<Duration>) -> Service {
    let settings = vec![Setting::RunUnprotected];
    let period = Duration::ZERO..SECOND * 3;
    let operation = Operation { settings, load: Load::HotKey(SECOND * 2), period, ..services::charge() };
    let mut service = services::service(services::REDIS, vec![operation]);
    let plain = service.processes.remove(0);
    service.processes.push(Process { stage: stages[0], period: Duration::ZERO..SECOND, ..plain.clone() });
    service.processes.push(Process { stage: stages[1], period: SECOND..SECOND * 10, ..plain });
    // Without a handshake, a call sends its lookups although it cannot reach the server.
    service.backend.handshake = 0;
    service.faults.push(Fault { server: OLD_SERVER, kind: FaultKind::Partition, period: partition });
    service
}

/// Runs a call whose result goes to the old store, and then a duplicate that gets no reply from there and runs again.
fn simulate() -> (Service, History) {
    let service = migration([Stage::Overlap, Stage::Moved], SECOND..SECOND * 10);
    let history = Simulation::run(service.clone()).history;
    assert_eq!(history.calls.iter().filter(|call| call.protected_body().is_some()).count(), 2);
    (service, history)
}

/// Returns the broken checks that can fail the daily run.
fn broken(service: &Service, history: &History) -> Vec<(&'static str, Severity)> {
    let findings = judge(&Run::new(service, history)).into_iter();
    let failures = findings.filter(|it| it.violation.is_some() && it.severity != Noted);
    failures.map(|it| (it.statement, it.severity)).collect()
}

/// Returns the checks that the falsified run breaks if the old store was not down.
fn broken_on_a_live_store(falsify: Falsification) -> Vec<(&'static str, Severity)> {
    let (mut service, mut history) = simulate();
    service.faults.clear();
    falsify(&mut service, &mut history);
    broken(&service, &history)
}

/// Changes each request that the duplicate has sent to the old store.
fn change_lookups(history: &mut History, change: fn(&mut Exchange)) {
    history.exchanges.iter_mut().filter(|it| it.process == 1 && it.server == OLD_SERVER).for_each(change);
}

/// Adds a lookup in the old store, sent as the duplicate's claim is granted, whose reply takes `latency`.
fn look_up_after_the_grant(history: &mut History, process: usize, latency: Duration) {
    let claim = history.exchanges.iter().rfind(|it| matches!(it.request, Request::Claim(_))).expect("a claim");
    let sent_at = claim.applied_at.expect("it was granted");
    history.add_exchange(Exchange {
        server: OLD_SERVER,
        process,
        call: None,
        request: Request::Inspect(history.calls[1].identity.clone()),
        sent_at,
        applied_at: None,
        reply: None,
        received_at: Some(sent_at + latency),
    });
}

/// Adds the lookup with which the duplicate finds the result in a healthy old store, and then changes it.
fn find_the_result(history: &mut History, change: fn(&mut Exchange)) {
    let healthy = migration([Stage::Overlap, Stage::Moved], SECOND * 9..SECOND * 10);
    let mut exchanges = Simulation::run(healthy).history.exchanges.into_iter();
    let lookup = exchanges.find(|it| it.process == 1 && it.server == OLD_SERVER);
    let mut lookup = lookup.expect("the duplicate looks in the old store");
    change(&mut lookup);
    history.add_exchange(lookup);
}

/// Adds a call that claims at the same time as the duplicate, and is then dropped.
fn add_concurrent_duplicate(history: &mut History) {
    let index = history.calls.len();
    let duplicate = &history.calls[1];
    let identity = duplicate.identity.clone();
    let call =
        Call { index, identity: identity.clone(), lookup: None, body: None, ending: Ending::Dropped, ..*duplicate };
    history.calls.push(call);
    history.key_mut(&identity).calls.push(index);
}

#[test]
fn a_call_may_ignore_a_store_that_is_down() {
    let (service, history) = simulate();
    assert_eq!(broken(&service, &history), []);
}

#[test]
fn a_repeat_that_has_ignored_a_live_store_is_a_false_outage() {
    let variations: [Falsification; 10] = [
        |_, _| {},
        // The replies came after their tries had ended.
        |_, history| change_lookups(history, |it| it.received_at = Some(it.sent_at + SECOND / 2 + MILLISECOND)),
        // The lookup after the grant got its reply only once the body had started.
        |_, history| look_up_after_the_grant(history, 1, SECOND),
        // Only another process has looked the key up since.
        |_, history| look_up_after_the_grant(history, 0, Duration::ZERO),
        // The lookups were sent just before the call began, as a duplicate's would be.
        |_, history| change_lookups(history, |it| it.sent_at = MILLISECOND * 1999),
        // A reply showed the result, but it came too late or belonged to an earlier call.
        |_, history| find_the_result(history, |it| it.received_at = Some(it.sent_at + SECOND / 2 + MILLISECOND)),
        |_, history| find_the_result(history, |it| it.sent_at -= MILLISECOND),
        // It may have gone to a concurrent duplicate.
        |_, history| {
            find_the_result(history, |_| {});
            add_concurrent_duplicate(history);
        },
        // A reply before the claim showed no result.
        |_, history| find_the_result(history, |it| it.reply = Some(Ok(Reply::Inspect(InspectReply::Absent)))),
        // Reading a grant late is no reason to ignore the other store.
        |service, _| {
            service.operations[0].settings.push(Setting::MaxRun(SECOND * 60));
            service.operations[0].callers.polled_every = Some(MILLISECOND);
        },
    ];
    for (index, vary) in variations.into_iter().enumerate() {
        assert_eq!(broken_on_a_live_store(vary), [FALSE_OUTAGE], "variation {index}");
    }
}

#[test]
fn a_repeat_that_has_not_ignored_a_store_fails_at_once() {
    let falsifications: [Falsification; 9] = [
        |service, _| service.operations[0].settings.clear(),
        |service, _| service.processes[1].stage = Stage::Old,
        // The store replied after the grant, so the call should have seen the record.
        |_, history| look_up_after_the_grant(history, 1, Duration::ZERO),
        // The call has seen the result.
        |_, history| find_the_result(history, |_| {}),
        // Every reply came in time, so the call had no reason to skip that lookup.
        |_, history| change_lookups(history, |it| it.received_at = Some(it.sent_at + MILLISECOND)),
        // Only another process has missed replies, or only those of the store that granted the claim.
        |_, history| change_lookups(history, |it| it.process = 0),
        |_, history| change_lookups(history, |it| it.server = 0),
        // The replies were missed before the call began, or after its body had started.
        |_, history| change_lookups(history, |it| it.sent_at = SECOND),
        |_, history| change_lookups(history, |it| it.sent_at += SECOND * 5),
    ];
    for (index, falsify) in falsifications.into_iter().enumerate() {
        assert_eq!(broken_on_a_live_store(falsify), [REPEAT, OTHER_RESULT], "falsification {index}");
    }
}

#[test]
fn a_repeat_in_the_same_store_fails_at_once_even_if_its_call_has_ignored_the_other() {
    let broken = broken_on_a_live_store(|_, history| {
        for version in history.keys.values_mut().flat_map(|key| &mut key.versions) {
            version.server = 0;
        }
    });
    assert_eq!(broken, [REPEAT, OTHER_RESULT, FALSE_OUTAGE]);
}

#[test]
fn a_repeat_of_a_call_that_has_ignored_a_store_fails_at_once_if_it_uses_both_stores() {
    let mut service = migration([Stage::Overlap, Stage::Old], Duration::ZERO..SECOND * 3 / 2);
    let history = Simulation::run(service.clone()).history;
    service.faults.clear();
    assert_eq!(broken(&service, &history), [FALSE_OUTAGE]);

    service.processes[1].stage = Stage::Overlap;
    assert_eq!(broken(&service, &history), [REPEAT, OTHER_RESULT, FALSE_OUTAGE]);
}

#[test]
fn a_second_charge_fails_at_once_even_if_its_call_has_ignored_a_live_store() {
    let broken = broken_on_a_live_store(|service, _| service.operations[0].settings.push(Setting::ProviderKey));
    assert_eq!(broken, [SECOND_CHARGE, FALSE_OUTAGE]);
}
