//! Every interleaving of a few calls for one key, while it migrates from an old location to a new one.
//!
//! A lease can expire at any time, and a call need never take its next step. That covers crashes, pauses, and lost or
//! late withdrawals. Lookups and bodies can fail. Lost records and duplicated messages are left to the main model.

mod calls;
mod records;

use std::collections::HashSet;

use idem_core::protocol::OnCrash;
use indexmap::IndexMap;

use self::calls::Phase::{self, Fallback, NewOnly, OldOnly, Overlap};
use self::calls::{Rollout, State};
use self::records::Records;
use crate::hash::Fast;

/// Returns the number of states, or a violated invariant with the steps that lead to it.
fn explore(rollout: Rollout<'_>) -> Result<usize, String> {
    let mut records = Records::new(rollout.on_crash);
    // Each state maps to the index of its parent.
    let mut states = IndexMap::<_, _, Fast>::from_iter([(State::START, 0_usize)]);
    let mut probed = HashSet::new();
    let mut at = 0;
    while let Some((&state, _)) = states.get_index(at) {
        let is_stuck = probed.insert(state.records) && !rollout.makes_progress(&state, &mut records);
        if let Some(what) = state.violation.or(is_stuck.then_some("no call can make progress")) {
            let path = std::iter::successors(Some(at), |&at| (at > 0).then(|| states[at]));
            let mut trace: Vec<_> = path.map(|at| states.keys()[at].describe(&records)).collect();
            trace.reverse();
            return Err(format!("{what} in {rollout:?}:\n{}", trace.join("\n")));
        }
        for next in rollout.steps(&state, &mut records) {
            states.entry(next).or_insert(at);
        }
        at += 1;
    }
    Ok(states.len())
}

/// Two calls start over once after a withdrawal. With three, the third stands in for that.
fn rollout(phases: &[Phase]) -> Rollout<'_> {
    let tries = if phases.len() == 2 { 2 } else { 1 };
    Rollout { phases, tries, on_crash: OnCrash::Rerun, looks_again: true, excuses_abandoned_claims: true }
}

/// The calls start in any order, so this covers the rollback too.
fn holds(earlier: Phase, later: Phase, least: usize) {
    let mut states = 0;
    for phases in [&[earlier, later][..], &[earlier, earlier, later], &[earlier, later, later]] {
        for on_crash in [OnCrash::Rerun, OnCrash::Refuse, OnCrash::Recover] {
            states += explore(Rollout { on_crash, ..rollout(phases) }).unwrap_or_else(|trace| panic!("{trace}"));
        }
    }
    println!("{states} states");
    assert!(states >= least, "only {states} states");
}

#[track_caller]
fn violates(rollout: Rollout<'_>, invariant: &str) {
    let trace = explore(rollout).expect_err("no invariant was violated");
    assert!(trace.starts_with(invariant), "{trace}");
}

#[test]
fn adding_an_overlapping_fallback_is_safe() {
    holds(OldOnly, Overlap, 23_000);
}

#[test]
fn ending_the_overlap_is_safe() {
    holds(Overlap, Fallback, 98_000);
}

#[test]
fn removing_the_fallback_is_safe_once_the_old_location_is_empty() {
    holds(Fallback, NewOnly, 23_000);
}

#[test]
fn skipping_a_phase_runs_a_key_twice() {
    violates(rollout(&[OldOnly, Fallback]), "two bodies run at once");
    violates(rollout(&[Overlap, NewOnly]), "two bodies run at once");
}

#[test]
fn skipping_the_second_lookup_runs_a_key_twice() {
    violates(Rollout { looks_again: false, ..rollout(&[Overlap, Fallback]) }, "two bodies run at once");
}

/// A claim that lost a race and was not withdrawn within its lease looks exactly like a crashed attempt.
#[test]
fn an_abandoned_claim_can_move_a_retry_to_the_other_location() {
    let strict = Rollout { excuses_abandoned_claims: false, ..rollout(&[Overlap, Fallback, Fallback]) };
    violates(strict, "a key runs in both locations");
    explore(Rollout { on_crash: OnCrash::Refuse, ..strict }).unwrap_or_else(|trace| panic!("{trace}"));
}
