//! Runs a list of steps and summarizes their outcomes.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::nice;

use crate::cargo::Outcome;
use crate::error::Error;
use crate::steps::{BACKGROUND, Step};
use crate::{setup, skipped, suite};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run this step only; may be given several times
    #[arg(long, value_enum, value_name = "STEP")]
    only: Vec<Step>,
    /// Leave this step out; may be given several times
    #[arg(long, value_enum, value_name = "STEP", conflicts_with = "only")]
    skip: Vec<Step>,
}

#[derive(clap::Args)]
pub(crate) struct TestArgs {
    /// Run only the tests whose names contain this, in the same build. Doctests are left out
    #[arg(conflicts_with_all = ["only", "skip"])]
    filter: Option<String>,
    /// Test the whole workspace with all features, as the step `workspace` of `cargo xtask ci` does
    #[arg(long, conflicts_with_all = ["only", "skip"])]
    all_features: bool,
    #[command(flatten)]
    steps: Args,
}

struct Report {
    step: Step,
    outcome: Outcome,
    took: Duration,
    skipped_tests: usize,
}

/// Runs `cargo xtask test`.
pub(crate) fn test(args: &TestArgs) -> ExitCode {
    let step = if args.all_features { Step::Workspace } else { Step::Test };
    run(&args.steps, &[step], args.filter.as_deref())
}

/// Runs the selected steps, or else `defaults`. A failure does not stop the run, so one run reports every problem.
pub(crate) fn run(args: &Args, defaults: &[Step], filter: Option<&str>) -> ExitCode {
    let selected = if args.only.is_empty() { defaults } else { &args.only };
    let steps: Vec<Step> = selected.iter().copied().filter(|step| !args.skip.contains(step)).collect();
    let background = BACKGROUND.iter().copied().filter(|step| steps.contains(step));
    let foreground = steps.iter().copied().filter(|step| !BACKGROUND.contains(step));
    let run_step = |step| run_step(step, filter);
    let start = Instant::now();
    let reports = thread::scope(|scope| {
        let background = scope.spawn(|| {
            // On Linux this affects only the current thread and its child processes.
            let _ = nice(10);
            background.map(run_step).collect::<Vec<_>>()
        });
        let mut reports: Vec<_> = foreground.map(run_step).collect();
        reports.extend(background.join().expect("steps do not panic"));
        reports
    });
    print!("{}", summary(&reports, start.elapsed()));
    if selected == [Step::Test] {
        println!("\n{}", suite::LEFT_OUT);
    }
    print!("{}", failures(&reports));
    ExitCode::from(reports.iter().map(|report| report.outcome.exit_status()).max().unwrap_or_default())
}

fn run_step(step: Step, filter: Option<&str>) -> Report {
    eprintln!("\nxtask: {}", step.name());
    let start = Instant::now();
    let outcome = step.run(filter).unwrap_or_else(|error| {
        eprintln!("xtask: {}: {error}", step.name());
        outcome_of(&error, step.is_required() || setup::is_set("CI"))
    });
    // A background step skips no tests, and must not take those of another step.
    let skipped_tests = if BACKGROUND.contains(&step) { 0 } else { skipped::take().len() };
    Report { step, outcome, took: start.elapsed(), skipped_tests }
}

fn outcome_of(error: &Error, is_required: bool) -> Outcome {
    match error {
        Error::Run { .. } => Outcome::Failed(error.to_string()),
        _ if is_required => Outcome::Missing(error.to_string()),
        _ => Outcome::Skipped(error.to_string()),
    }
}

/// Lists the steps, starting with the slowest. Steps overlap, so the `total` can be less than the sum of their times.
fn summary(reports: &[Report], total: Duration) -> String {
    let mut reports: Vec<&Report> = reports.iter().collect();
    reports.sort_by_key(|report| Reverse(report.took));
    let mut text = String::from("\n");
    for report in reports {
        let (word, why) = match &report.outcome {
            Outcome::Missing(why) => ("FAILED", why.clone()),
            Outcome::Passed if report.skipped_tests > 0 => {
                ("ok", format!("SKIPPED tests, which cargo counts as passed: {}", report.skipped_tests))
            }
            Outcome::Passed => ("ok", String::new()),
            Outcome::Failed(_) => ("FAILED", String::new()),
            Outcome::Skipped(why) => ("SKIPPED", why.clone()),
        };
        let seconds = report.took.as_secs_f64();
        let line = format!("{:10} {word:8} {seconds:7.1} s  {why}", report.step.name());
        text.push_str(line.trim_end());
        text.push('\n');
    }
    format!("{text}{:19} {:7.1} s\n", "total", total.as_secs_f64())
}

/// Repeats why each failed step failed. This comes last, because the end of a long log is often all that is shown.
fn failures(reports: &[Report]) -> String {
    let explain = |report: &Report| match &report.outcome {
        Outcome::Failed(why) => Some(format!("\n{} FAILED:\n{why}\n", report.step.name())),
        _ => None,
    };
    reports.iter().filter_map(explain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_fails_only_a_required_step() {
        let missing = Error::NoMicromamba { package: "redis-server" };
        assert_eq!([false, true].map(|is_required| outcome_of(&missing, is_required).exit_status()), [0, 2]);
    }

    #[test]
    fn the_summary_has_a_line_for_each_step_and_starts_with_the_slowest() {
        let report = |step, outcome, tenths: u64| Report {
            step,
            outcome,
            took: Duration::from_millis(tenths * 100),
            skipped_tests: 0,
        };
        let skipped = Outcome::Skipped("no luacheck".into());
        let reports = [
            report(Step::Fmt, Outcome::Passed, 4),
            Report { skipped_tests: 3, ..report(Step::Test, Outcome::Passed, 10) },
            report(Step::Lua, skipped, 0),
            report(Step::Clippy, Outcome::Failed(String::new()), 1234),
        ];
        let text = summary(&reports, Duration::from_secs(124));
        let lines: Vec<_> = text.trim().lines().collect();
        assert_eq!(
            lines,
            [
                "clippy     FAILED     123.4 s",
                "test       ok           1.0 s  SKIPPED tests, which cargo counts as passed: 3",
                "fmt        ok           0.4 s",
                "lua        SKIPPED      0.0 s  no luacheck",
                "total                 124.0 s",
            ]
        );
    }
}
