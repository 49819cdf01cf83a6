//! Shows which refusals fail the daily run with a single seed, and which ones it tolerates.

use std::time::Duration;

use idem_core::ErrorKind;

use super::super::draw;
use super::super::history::{Ending, History};
use super::super::process::Simulation;
use super::super::service::{Service, Setting};
use super::super::tally::Tally;
use super::planted::{REPLICATED, conflict_after_the_result, give_up_on_a_key, real_error, replay, simulate};
use super::{Check, Run, TOLERANT, judge};

const DAILY_SEEDS: u64 = 20_000;

const BLOCKED: &str = "a key is blocked only for a documented cause";
const OTHER_ERROR: &str = "every other error has its documented cause";
const FREE_KEY: &str = "no call conflicts while its key is free";
const THREE_TIMEOUTS: &str = "`with_stable_provider_key` tries for at least three timeouts";

const NOT_RECOVERED: &str = "a call with `recover` finds its key blocked only if it was delayed";
const CONFLICT: &str = "a call conflicts only with another call's claim that holds its key";
const NOT_DURABLE: &str = "a call fails with `NotDurable` only if its confirmation was hindered";
const THIRTY_TIMEOUTS: &str = "`with_stable_provider_key` outlasts three timeouts of outage, and 30 of overload";
const FALSE_OUTAGE: &str = "a call runs unprotected only if its shard is down";

/// Returns the tally of a daily run whose seed 0 has the given history, and whose other seeds break no check.
fn daily_run(service: &Service, history: &History) -> Tally {
    let mut tally = Tally::default();
    let mut findings = judge(&Run::new(service, history));
    tally.add(0, &findings);
    for findings in &mut findings {
        findings.violation = None;
    }
    for seed in 1..DAILY_SEEDS {
        tally.add(seed, &findings);
    }
    tally
}

#[track_caller]
fn assert_fails_at_once(statement: &str, service: &Service, history: &History) {
    let tally = daily_run(service, history);
    let failures = tally.failures_by_check();
    assert!(failures.contains(&format!("FAILED: {statement}: {{0}}")), "{service}{failures}");
    assert!(tally.has_critical_failure());
}

#[track_caller]
fn assert_tolerated(statement: &str, service: &Service, history: &History) {
    let tally = daily_run(service, history);
    let failures = tally.failures_by_check();
    assert!(failures.contains(&format!("noted: {statement}: {{0}}")), "{service}{failures}");
    assert!(!tally.has_critical_failure(), "{service}{failures}");
}

/// Runs a healthy service, and then makes one of its replays fail with an error of the given kind.
fn with_one_error(kind: ErrorKind, settings: &[Setting]) -> (Service, History) {
    let (service, mut history) = simulate(settings);
    assert!(!daily_run(&service, &history).has_critical_failure());
    replay(&mut history).ending = Ending::Refused(real_error(kind));
    (service, history)
}

#[test]
fn only_checks_that_depend_on_timing_are_tolerant() {
    let tolerant: Vec<_> = TOLERANT.into_iter().flatten().map(Check::statement).collect();
    assert_eq!(tolerant, [NOT_RECOVERED, CONFLICT, NOT_DURABLE, THIRTY_TIMEOUTS, FALSE_OUTAGE]);
}

#[test]
fn one_unexplained_error_fails_the_daily_run() {
    use ErrorKind::{Config, Corrupt, Exhausted, Mismatch, NotDurable, ResultNotKept};
    for kind in [Mismatch, ResultNotKept, Config, Corrupt, Exhausted, NotDurable] {
        println!("{kind:?}");
        let (service, history) = with_one_error(kind, &[]);
        assert_fails_at_once(OTHER_ERROR, &service, &history);
    }
}

#[test]
fn one_key_that_is_blocked_without_a_cause_fails_the_daily_run() {
    let policies: [&[Setting]; 4] =
        [&[], &[Setting::AtMostOnce], &[Setting::RefuseOnCrash], &[Setting::AtMostOnce, Setting::Recover]];
    for settings in policies {
        let (service, history) = with_one_error(ErrorKind::UnknownOutcome, settings);
        assert_fails_at_once(BLOCKED, &service, &history);
    }
}

#[test]
fn a_key_that_is_blocked_with_a_cause_is_tolerated_under_recover() {
    let (mut service, history) = simulate(&[Setting::AtMostOnce]);
    service.operations[0].settings.push(Setting::Recover);
    assert_tolerated(NOT_RECOVERED, &service, &history);
}

#[test]
fn not_durable_is_tolerated_under_a_durability_level() {
    let (service, history) = with_one_error(ErrorKind::NotDurable, &[REPLICATED]);
    assert_tolerated(NOT_DURABLE, &service, &history);
}

#[test]
fn a_conflict_on_a_free_key_is_tolerated_only_if_its_process_can_have_cached_a_claim() {
    let (mut service, mut history) = simulate(&[]);
    let conflict = conflict_after_the_result(&mut history);
    // The conflict comes more than a lease after the claim has ended.
    history.calls[conflict].began += Duration::from_mins(1);
    history.calls[conflict].ended += Duration::from_mins(1);
    assert_fails_at_once(FREE_KEY, &service, &history);

    service.backend.is_cached = true;
    assert_tolerated(CONFLICT, &service, &history);

    // Only another process has had a claim.
    service.processes.push(service.processes[0].clone());
    history.exits.push(history.exits[0]);
    history.calls[conflict].process = 1;
    assert_fails_at_once(FREE_KEY, &service, &history);

    // The conflict precedes the claim.
    history.calls[conflict].process = 0;
    history.calls[conflict].began = Duration::ZERO;
    history.calls[conflict].ended = Duration::ZERO;
    assert_fails_at_once(FREE_KEY, &service, &history);
}

#[test]
fn giving_up_on_a_provider_key_is_tolerated_only_after_three_timeouts() {
    let (service, mut history) = simulate(&[Setting::ProviderKey]);
    give_up_on_a_key(&mut history, service.timeout * 3);
    assert_tolerated(THIRTY_TIMEOUTS, &service, &history);

    give_up_on_a_key(&mut history, service.timeout * 299 / 100);
    assert_fails_at_once(THREE_TIMEOUTS, &service, &history);
}

#[test]
fn the_daily_run_tolerates_false_outages_and_refusals_under_overload() {
    let seeds = [
        // A call ignores a store of a migration, whose replies take longer than a try.
        (72_025_921, FALSE_OUTAGE),
        (72_055_675, FALSE_OUTAGE),
        // A waiting call withdraws each of its claims, because the lookups of a migration take too long.
        (72_075_769, CONFLICT),
    ];
    for (seed, statement) in seeds {
        let simulation = Simulation::run(draw::service(seed));
        assert_tolerated(statement, simulation.service(), &simulation.history);
    }
}
