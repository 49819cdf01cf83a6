//! The results of a run, as a table row or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use test_support::Out;

use super::check::{Anomaly, Finding};
use super::fault::Kind;
use super::options::Options;
use super::setup::Setup;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    setup: Setup,
    options: Options,
    calls: u32,
    keys: u32,
    #[serde(flatten)]
    total: Counts,
    pub(super) unexplained: usize,
    by_fault: BTreeMap<Kind, Counts>,
}

/// Injected faults, and the anomalies that they explain.
#[derive(Debug, Serialize)]
struct Counts {
    faults: usize,
    takeovers: usize,
    lost_claims: usize,
    lost_results: usize,
}

impl Summary {
    pub(super) fn new(
        setup: Setup,
        options: Options,
        calls: u32,
        keys: u32,
        faults: &[Kind],
        findings: &[Finding],
    ) -> Self {
        let counts = |includes: &dyn Fn(Kind) -> bool| {
            let count = |anomaly| {
                findings.iter().filter(|found| found.anomaly == anomaly && found.cause.is_some_and(includes)).count()
            };
            Counts {
                faults: faults.iter().filter(|&&kind| includes(kind)).count(),
                takeovers: count(Anomaly::Takeover),
                lost_claims: count(Anomaly::LostClaim),
                lost_results: count(Anomaly::LostResult),
            }
        };
        let kinds = faults.iter().copied().chain(findings.iter().filter_map(|finding| finding.cause));
        let mut by_fault = BTreeMap::new();
        for kind in kinds {
            by_fault.entry(kind).or_insert_with(|| counts(&|other| other == kind));
        }
        let unexplained = findings.iter().filter(|finding| finding.cause.is_none()).count();
        Self { setup, options, calls, keys, total: counts(&|_| true), unexplained, by_fault }
    }
}

pub(super) fn print_table(runs: &[Summary], out: Out) {
    out.line("\nsetup                  calls  faults  takeovers  lost claims  lost results  unexplained  options");
    for Summary { setup, options, calls, total, unexplained, .. } in runs {
        let Counts { faults, takeovers, lost_claims, lost_results } = total;
        out.line(format_args!(
            "{setup:<19} {calls:>8} {faults:>7} {takeovers:>10} {lost_claims:>12} {lost_results:>13} {unexplained:>12}  {options}"
        ));
    }
}
