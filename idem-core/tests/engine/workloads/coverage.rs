//! Counts the services in which each ingredient had an effect, so that no check passes for lack of cases.

use std::collections::BTreeMap;

use idem_core::ErrorKind;

use super::checks::Run;
use super::history::{Call, Ending, History, Role};
use super::service::{Protection, Service};

#[derive(Debug, Default)]
pub(super) struct Coverage(BTreeMap<&'static str, usize>);

impl Coverage {
    pub(super) fn add(&mut self, service: &Service, history: &History) {
        for (ingredient, is_present) in ingredients(service, history) {
            *self.0.entry(ingredient).or_default() += usize::from(is_present);
        }
    }

    pub(super) fn assert_complete(&self) {
        let missing: Vec<_> = self.0.iter().filter(|(_, services)| **services == 0).map(|(name, _)| name).collect();
        assert!(missing.is_empty(), "no service had {missing:?}");
    }
}

fn ingredients(service: &Service, history: &History) -> Vec<(&'static str, bool)> {
    let run = Run::new(service, history);
    let any = |matches: &dyn Fn(&Call) -> bool| history.calls.iter().any(matches);
    let is_calm = |call: &Call| !run.is_near_fault(call) && !run.is_near_burst(call);
    let fails_with = |call: &Call, kind| call.error().is_some_and(|error| error.kind() == kind);
    let is_cancelled = |call: &Call| matches!(call.ending, Ending::Cancelled);
    let is_abandoned =
        |call: &Call| is_cancelled(call) && call.body.is_none() && history.was_claim_sent(&call.identity);
    let competes_with = |role| {
        let batch_calls = history.calls.iter().filter(|call| call.role == role);
        let start = batch_calls.clone().map(|call| call.began).min().unwrap_or_default();
        let end = batch_calls.map(|call| call.ended).max().unwrap_or_default();
        any(&|call| call.role == Role::Interactive && is_calm(call) && (start..end).contains(&call.began))
    };
    let replays_predecessor =
        |call: &Call| call.is_replayed() && history.duplicates_of(call).any(|other| other.role == Role::Predecessor);
    let spans_stall =
        |call: &Call| service.faults.stalls.iter().any(|stall| call.began < stall.start && call.ended > stall.end);
    let shutdown = service.shutdown.at;
    let is_clean = history.unfinished == 0;
    vec![
        ("an interactive call during a batch", competes_with(Role::Item)),
        ("an interactive call during a nested batch", competes_with(Role::Nested)),
        ("a burst", any(&|call| run.is_near_burst(call))),
        ("a replay under `at_most_once`", any(&|it| it.is_replayed() && it.protection == Protection::AtMostOnce)),
        ("a replay from the old store", service.migration.is_some() && any(&replays_predecessor)),
        ("a conflict", any(&|call| fails_with(call, ErrorKind::InFlight))),
        ("a cancelled body", any(&|call| is_cancelled(call) && call.body.is_some())),
        ("a call that outlasts a stall", any(&|call| call.has_returned() && spans_stall(call))),
        (
            "a call that fails closed",
            any(&|call| call.error().is_some_and(|it| matches!(it.kind(), ErrorKind::Store(_)))),
        ),
        ("a call that must fail open", any(&|call| call.ran_unprotected() && run.must_fail_open(call))),
        ("reordered requests", history.traffic.iter().any(|traffic| traffic.reordered > 0)),
        ("a call that a shutdown refuses", any(&|call| fails_with(call, ErrorKind::ShutDown))),
        ("a nested call during a shutdown", any(&|call| call.role == Role::Nested && call.began > shutdown)),
        ("a claim cancelled at a clean shutdown", is_clean && any(&|it| is_abandoned(it) && it.ended >= shutdown)),
    ]
}
