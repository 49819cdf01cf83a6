//! Compares the figures of some fixed services with `scoreboard/figures.txt`.
//!
//! Most regressions break no check, but make a figure worse. `IDEM_SCOREBOARD=overwrite` rewrites the file.

pub(super) mod services;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use idem_core::ErrorKind;

use super::checks::{self, Run};
use super::history::{Call, Ending};
use super::process::Simulation;
use super::service::overlaps;

const HEADER: &str = "\
# Written by `IDEM_SCOREBOARD=overwrite cargo xtask test workloads::scoreboard`. ../README.md explains the columns.
service                operation   calls served failed   late unprot repeat  block   sent p50_ms p99_ms
";
/// The number of columns that count calls or requests. The others are latencies.
const COUNTS: usize = 8;
const TOLERANCE_PERCENT: u128 = 3;
/// A latency may also move by this many milliseconds.
const LATENCY_TOLERANCE: u128 = 10;

fn figures(run: &Run<'_>, operation: usize) -> Vec<u128> {
    let calls = || run.history.calls.iter().filter(|call| call.operation == operation);
    let count = |selects: &dyn Fn(&Call) -> bool| calls().filter(|call| selects(call)).count() as u128;
    let is_late = |call: &Call| call.abandoned_at.is_some();
    let has_failed = |call: &Call| call.has_store_error() || call.lacks_provider_key();
    let is_served = |call: &Call| matches!(call.ending, Ending::Returned { .. }) && !is_late(call);
    let is_repeat = |call: &Call| {
        let charged_at = |call: &Call| call.charge().filter(|_| call.has_charged()).map(|it| (it.at, call.index));
        let mut others = run.history.calls_of(&call.identity).filter_map(charged_at);
        charged_at(call).is_some_and(|own| others.any(|other| other < own))
    };

    let name = run.service.operations[operation].name;
    let requests = run.history.exchanges.iter().filter(|exchange| exchange.request.identity().name() == name);
    let mut latencies: Vec<_> = calls().filter(|call| is_disturbed(run, call)).map(latency).collect();
    latencies.sort();
    let percentile = |percent: usize| latencies.get(latencies.len() * percent / 100).map_or(0, Duration::as_millis);
    vec![
        count(&|_| true),
        count(&is_served),
        count(&has_failed),
        count(&is_late),
        count(&Call::ran_unprotected),
        count(&is_repeat),
        count(&|call| call.kind() == Some(ErrorKind::UnknownOutcome)),
        requests.count() as u128,
        percentile(50),
        percentile(99),
    ]
}

fn latency(call: &Call) -> Duration {
    call.ended.saturating_sub(call.began)
}

/// Returns whether a call met a fault, a pause, a batch or a surge, or was polled late.
fn is_disturbed(run: &Run<'_>, call: &Call) -> bool {
    let lifetime = call.began..call.ended;
    let meets_fault = run.faults(call).any(|fault| overlaps(&fault.period, &lifetime));
    meets_fault || run.is_inattentive(call, &lifetime) || run.is_loaded(&lifetime)
}

fn measure() -> String {
    let mut table = HEADER.to_owned();
    for (name, service) in services::all() {
        let simulation = Simulation::run(service);
        let run = Run::new(simulation.service(), &simulation.history);
        let broken = checks::broken(&run);
        assert!(broken.is_empty(), "{name}:\n{}{}", run.service, broken.concat());
        for (index, operation) in run.service.operations.iter().enumerate() {
            write!(table, "{name:<22} {:<10}", operation.name).expect("a string has room");
            for figure in figures(&run, index) {
                write!(table, " {figure:>6}").expect("a string has room");
            }
            table.push('\n');
        }
    }
    table
}

/// Returns whether two rows have the same names, and figures within the tolerance.
fn agree(recorded: &str, measured: &str) -> bool {
    let agree_in_column = |(column, (recorded, measured)): (usize, (&str, &str))| {
        let (Ok(recorded), Ok(measured)) = (recorded.parse::<u128>(), measured.parse::<u128>()) else {
            return recorded == measured;
        };
        // The first two columns have the names.
        let margin = if column >= 2 + COUNTS { LATENCY_TOLERANCE } else { 0 };
        recorded.abs_diff(measured) <= (recorded * TOLERANCE_PERCENT / 100).max(margin)
    };
    let has_same_columns = recorded.split_whitespace().count() == measured.split_whitespace().count();
    has_same_columns && recorded.split_whitespace().zip(measured.split_whitespace()).enumerate().all(agree_in_column)
}

#[test]
fn the_figures_are_as_recorded() {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "tests/engine/workloads/scoreboard/figures.txt"].iter().collect();
    let measured = measure();
    if let Ok(mode) = std::env::var("IDEM_SCOREBOARD") {
        assert_eq!(mode, "overwrite", "IDEM_SCOREBOARD has only one value");
        std::fs::write(&path, &measured).unwrap();
    }
    let recorded = std::fs::read_to_string(&path).unwrap();
    let rows = recorded.lines().zip(measured.lines());
    let moved: Vec<_> =
        rows.filter(|(old, new)| !agree(old, new)).map(|(old, new)| format!("{old} was\n{new} now")).collect();
    assert!(
        moved.is_empty(),
        "figures have moved. A worse one needs a line in the changelog if ordinary use is affected.\n{HEADER}{}",
        moved.join("\n")
    );
    assert_eq!(recorded.lines().count(), measured.lines().count(), "a service was added or removed");
}

#[test]
fn only_small_changes_are_tolerated() {
    let recorded = "stall charge 100 100 0 0 0 0 0 200 20 1000";
    for (measured, is_tolerated) in [
        ("stall charge 100 97 0 0 0 0 0 200 30 1030", true),
        ("stall charge 100 96 0 0 0 0 0 200 20 1000", false),
        ("stall charge 100 100 0 0 0 0 1 200 20 1000", false),
        ("stall charge 100 100 0 0 0 0 0 200 31 1000", false),
        ("stall charge 100 100 0 0 0 0 0 200 20 960", false),
        ("stall notify 100 100 0 0 0 0 0 200 20 1000", false),
        ("stall charge 100 100 0 0 0 0 0 200 20", false),
    ] {
        assert_eq!(agree(recorded, measured), is_tolerated, "{measured}");
    }
}
