//! The results of a run, as a table row or as JSON.

mod payments;

use std::collections::BTreeMap;

use serde::Serialize;
use test_support::Out;

use self::payments::Payments;
use super::check::{Anomaly, Finding, History};
use super::fault::Kind;
use super::options::Options;
use super::payment::Operation;
use super::setup::Setup;

/// The percentage of stalled time from which a busy host is a likely cause of a failure.
const STARVED: i64 = 10;

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    setup: Setup,
    options: Options,
    calls: u32,
    keys: u32,
    #[serde(flatten)]
    total: Counts,
    pub(super) unexplained: usize,
    stalled_percent: i64,
    by_fault: BTreeMap<Kind, Counts>,
    charges: Payments,
    refunds: Payments,
}

/// Injected faults, and the anomalies that they explain.
#[derive(Debug, Serialize)]
struct Counts {
    faults: usize,
    takeovers: usize,
    lost_claims: usize,
    lost_results: usize,
    /// Keys that looked crashed although no side effect had happened.
    phantom_crashes: usize,
    /// Keys whose retry had a different identity, and therefore a different downstream key.
    relocations: usize,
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
                phantom_crashes: count(Anomaly::PhantomCrash),
                relocations: count(Anomaly::Relocated),
            }
        };
        let kinds = faults.iter().copied().chain(findings.iter().filter_map(|finding| finding.cause));
        let mut by_fault = BTreeMap::new();
        for kind in kinds {
            by_fault.entry(kind).or_insert_with(|| counts(&|other| other == kind));
        }
        let unexplained = findings.iter().filter(|finding| finding.cause.is_none()).count();
        Self {
            setup,
            options,
            calls,
            keys,
            total: counts(&|_| true),
            unexplained,
            stalled_percent: 0,
            by_fault,
            charges: Payments::default(),
            refunds: Payments::default(),
        }
    }

    pub(super) fn with_payments(self, history: &History) -> Self {
        let charges = Payments::count(history, Operation::Charge);
        let refunds = Payments::count(history, Operation::Refund);
        Self { charges, refunds, ..self }
    }

    pub(super) fn with_stalls(self, stalled_percent: i64) -> Self {
        Self { stalled_percent, ..self }
    }

    /// Returns a hint if the run has failed, and its workers stalled for much of it.
    fn starvation(&self) -> Option<String> {
        let Self { setup, unexplained, stalled_percent, .. } = *self;
        (unexplained > 0 && stalled_percent >= STARVED).then(|| {
            format!(
                "{setup}: the workers stalled for {stalled_percent}% of the run, so a busy host may have caused the \
                 unexplained anomalies. Repeat the seed on idle cores."
            )
        })
    }
}

const HEADER: &str = "setup                  calls  faults  takeovers  lost claims  lost results  phantom crashes  \
    relocations  unexplained  options";

pub(super) fn print_table(runs: &[Summary], out: Out) {
    out.line(format_args!("\n{HEADER}"));
    for run in runs {
        out.line(row(run));
    }
    let paying: Vec<_> = runs.iter().filter(|run| run.setup.has_payments()).collect();
    if !paying.is_empty() {
        out.line(format_args!("\n{}", payments::HEADER));
    }
    for run in paying {
        out.line(run.charges.row(run.setup, "charges"));
        out.line(run.refunds.row(run.setup, "refunds"));
    }
    for hint in runs.iter().filter_map(Summary::starvation) {
        out.line(format_args!("\n{hint}"));
    }
}

fn row(Summary { setup, options, calls, total, unexplained, .. }: &Summary) -> String {
    let Counts { faults, takeovers, lost_claims, lost_results, phantom_crashes, relocations } = total;
    format!(
        "{setup:<19} {calls:>8} {faults:>7} {takeovers:>10} {lost_claims:>12} {lost_results:>13} \
         {phantom_crashes:>16} {relocations:>12} {unexplained:>12}  {options}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_fails_on_starved_cores_says_so_and_still_fails() {
        let summary = |findings: &[Finding], stalled| {
            Summary::new(Setup::Redis, Options::default(), 90, 30, &[], findings).with_stalls(stalled)
        };
        let unserved = [Finding { key: 0, anomaly: Anomaly::NoRecovery, cause: None }];
        let starved = summary(&unserved, 60);
        assert!(starved.starvation().unwrap().starts_with("redis: the workers stalled for 60% of the run"));
        assert_eq!(starved.unexplained, 1);
        assert_eq!(summary(&unserved, 2).starvation(), None);
        assert_eq!(summary(&[], 60).starvation(), None);
    }

    #[test]
    fn the_table_and_the_json_count_every_excused_anomaly() {
        let finding = |anomaly, cause| Finding { key: 0, anomaly, cause };
        let findings = [
            finding(Anomaly::PhantomCrash, Some(Kind::Stall)),
            finding(Anomaly::PhantomCrash, Some(Kind::Stall)),
            finding(Anomaly::PhantomCrash, Some(Kind::Partition)),
            finding(Anomaly::PhantomCrash, None),
            finding(Anomaly::Relocated, Some(Kind::Partition)),
            finding(Anomaly::Relocated, Some(Kind::Cancellation)),
        ];
        let summary = Summary::new(Setup::Redis, Options::default(), 90, 30, &[Kind::Partition], &findings);

        let row = row(&summary);
        let cells: Vec<_> = row.split_whitespace().take(9).collect();
        assert_eq!(cells, ["redis", "90", "1", "0", "0", "0", "3", "2", "1"]);

        let json = serde_json::to_value(&summary).unwrap();
        assert_eq!((&json["phantom_crashes"], &json["relocations"]), (&3.into(), &2.into()));
        assert_eq!(json["by_fault"]["stall"]["phantom_crashes"], 2);
    }
}
