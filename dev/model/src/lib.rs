//! A bounded model checker for the protocol's pure functions.
//!
//! A *world* is a configuration that bounds the workers, their requests and the faults. Messages can be delayed, lost,
//! duplicated and reordered, operators can change records, and the server can lose them. The checker visits every
//! reachable state, and reports a violated invariant with the steps that led to it.

#![cfg(test)]

mod decision;
mod events;
mod explore;
mod guards;
mod hash;
mod migration;
mod mutation;
mod network;
mod operator;
mod past;
mod probe;
mod record;
mod replies;
mod server;
mod state;
mod steps;
mod unknown;
mod verdict;
mod watch;
mod world;

use explore::{Report, Violation, explore};
use guards::GUARDS;
use world::*;

/// Asserts that `world` violates no invariant and has at least `least` states.
#[track_caller]
fn holds(world: World, least: usize) -> String {
    match explore(world, None) {
        Ok(Report { states, edges, took }) => {
            assert!(states >= least, "only {states} states were reached, so the check may be vacuous");
            format!("{states} states, {edges} steps, {took:?}")
        }
        Err(Violation { what, trace, states }) => panic!("{what}, after {states} states:\n{trace}"),
    }
}

#[test]
fn two_workers_that_retry_after_lost_replies() {
    println!("{}", holds(REPEATING, 230_000));
}

#[test]
fn two_workers_that_renew() {
    println!("{}", holds(RENEWING, 57_000));
}

#[test]
fn two_workers_with_a_longer_lease() {
    println!("{}", holds(LONG, 36_000));
}

#[test]
fn three_workers() {
    println!("{}", holds(THREE, 19_000));
}

#[test]
fn three_workers_that_repeat_their_claims() {
    println!("{}", holds(THREE_REPEATING, 510_000));
}

#[test]
fn three_workers_that_renew() {
    println!("{}", holds(THREE_RENEWING, 220_000));
}

#[test]
fn three_workers_of_which_one_has_different_arguments() {
    println!("{}", holds(MISMATCHING, 19_000));
}

#[test]
fn three_workers_whose_clocks_differ() {
    println!("{}", holds(SKEWED, 56_000));
}

#[test]
fn two_workers_whose_errors_may_be_final() {
    println!("{}", holds(CONCLUDING, 3_900));
}

#[test]
fn three_workers_that_reject_arguments() {
    println!("{}", holds(REJECTING, 25_000));
}

#[test]
fn two_workers_that_reject_arguments_and_retry() {
    println!("{}", holds(REJECTING_REPEATING, 30_000));
}

#[test]
fn three_workers_that_limit_attempts() {
    println!("{}", holds(LIMITED, 45_000));
}

#[test]
fn two_workers_whose_outcomes_may_be_unknown() {
    println!("{}", holds(UNKNOWN_ENDS, 28_000));
}

#[test]
fn two_workers_that_refuse() {
    println!("{}", holds(REFUSING, 330_000));
}

#[test]
fn three_workers_that_refuse() {
    println!("{}", holds(THREE_REFUSING, 57_000));
}

#[test]
fn two_workers_that_recover() {
    println!("{}", holds(RECOVERING, 360_000));
}

#[test]
fn three_workers_that_recover() {
    println!("{}", holds(THREE_RECOVERING, 31_000));
}

#[test]
fn three_workers_of_three_policies() {
    println!("{}", holds(MIXED, 96_000));
}

#[test]
fn two_workers_that_run_again_and_one_that_recovers() {
    println!("{}", holds(MIXED_RERUNNING, 67_000));
}

#[test]
fn three_workers_of_three_policies_that_renew() {
    println!("{}", holds(MIXED_RENEWING, 130_000));
}

#[test]
fn three_workers_of_three_policies_that_limit_attempts() {
    println!("{}", holds(MIXED_LIMITED, 90_000));
}

#[test]
fn three_workers_of_three_policies_that_reject_arguments() {
    println!("{}", holds(MIXED_REJECTING, 58_000));
}

#[test]
fn two_workers_and_an_operator_who_resolves() {
    println!("{}", holds(RESOLVING, 76_000));
}

#[test]
fn three_workers_and_an_operator_who_resolves() {
    println!("{}", holds(THREE_RESOLVING, 170_000));
}

#[test]
fn two_workers_and_an_operator_who_forgets() {
    println!("{}", holds(FORGETTING, 180_000));
}

#[test]
fn three_workers_and_an_operator_who_forgets() {
    println!("{}", holds(THREE_FORGETTING, 290_000));
}

#[test]
fn three_workers_that_limit_attempts_and_an_operator_who_forgets() {
    println!("{}", holds(FORGETTING_LIMITED, 230_000));
}

#[test]
fn two_workers_a_forced_forget_and_a_lossy_failover() {
    println!("{}", holds(FORGETTING_FAILING_OVER, 770_000));
}

#[test]
fn two_workers_and_a_forced_forget() {
    println!("{}", holds(FORCING, 310_000));
}

#[test]
fn two_workers_and_an_operator_who_amends() {
    println!("{}", holds(AMENDING, 110_000));
    println!("{}", holds(AMENDING_BY_FORCE, 110_000));
}

#[test]
fn two_workers_and_an_operator_who_reverts_a_change() {
    println!("{}", holds(TAKING_BACK, 190_000));
}

#[test]
fn two_workers_and_a_record_that_is_lost() {
    println!("{}", holds(VANISHING, 110_000));
}

#[test]
fn three_workers_different_arguments_and_a_lost_record() {
    println!("{}", holds(THREE_VANISHING, 92_000));
}

#[test]
fn three_workers_clocks_that_differ_and_a_record_that_is_lost() {
    println!("{}", holds(VANISHING_SKEWED, 1_000_000));
}

#[test]
fn three_workers_clocks_that_differ_and_a_retry_that_is_lost() {
    println!("{}", holds(VANISHING_RETRYING, 500_000));
}

#[test]
fn two_workers_and_a_record_that_expires() {
    println!("{}", holds(EXPIRING, 260_000));
}

#[test]
fn three_workers_and_a_record_that_expires() {
    println!("{}", holds(THREE_EXPIRING, 290_000));
}

#[test]
fn two_workers_of_two_policies_and_a_record_that_expires() {
    println!("{}", holds(EXPIRING_MIXED, 81_000));
}

#[test]
fn two_workers_and_a_lossy_failover() {
    println!("{}", holds(FAILING_OVER, 240_000));
}

#[test]
fn three_workers_and_a_lossy_failover() {
    println!("{}", holds(THREE_FAILING_OVER, 190_000));
}

#[test]
fn three_workers_of_three_policies_and_a_lossy_failover() {
    println!("{}", holds(MIXED_FAILING_OVER, 530_000));
}

#[test]
fn three_workers_clock_skew_and_a_lossy_failover() {
    println!("{}", holds(FAILING_OVER_SKEWED, 360_000));
}

#[test]
fn two_workers_and_no_memory_for_a_release() {
    println!("{}", holds(CRAMPED, 91_000));
}

#[test]
fn three_workers_of_three_policies_and_no_memory_for_a_release() {
    println!("{}", holds(MIXED_CRAMPED, 130_000));
}

/// A fencing token is unique only while its record exists, so two claims in the same microsecond get equal tokens if
/// the record is lost between them. The first worker must not mistake the second one's result for its own.
#[test]
fn claims_with_equal_fencing_tokens_stay_distinct_after_a_record_is_lost() {
    println!("{}", holds(World { workers: 2, skew: [0, 1, 0], vanishes: true, ..World::LEAN }, 6_000));
}

#[test]
fn removing_any_guard_violates_an_invariant() {
    let mut unnoticed = Vec::new();
    for (name, mutation, world) in GUARDS {
        match explore(*world, Some(*mutation)) {
            Ok(report) => unnoticed.push(format!("{name}: {} states", report.states)),
            Err(violation) => println!("{name}: {} ({} states)", violation.what, violation.states),
        }
    }
    assert!(unnoticed.is_empty(), "these mutations violated no invariant: {unnoticed:#?}");
}
