//! Runs a list of steps and summarizes their outcomes.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::nice;

use crate::cargo::Outcome;
use crate::error::Error;
use crate::steps::Step;
use crate::{setup, skipped};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run this step only; may be given several times
    #[arg(long, value_enum, value_name = "STEP")]
    only: Vec<Step>,
}

struct Report {
    step: Step,
    outcome: Outcome,
    took: Duration,
    skipped_tests: usize,
}

/// Runs the selected steps, or else `defaults`. A failure does not stop the run, so one run reports every problem.
pub(crate) fn run(args: &Args, defaults: &[Step]) -> ExitCode {
    let steps = if args.only.is_empty() { defaults } else { &args.only };
    // Selected steps run in order, because those that package the crates share their directories.
    let is_background = |step: &&Step| args.only.is_empty() && **step == Step::Published;
    let (background, foreground): (Vec<Step>, Vec<Step>) = steps.iter().partition(is_background);
    let reports = thread::scope(|scope| {
        // Packaging has its own target directory, so it can use the CPU time that the other steps leave.
        let background = scope.spawn(|| {
            // On Linux this affects only the current thread and its child processes.
            let _ = nice(10);
            background.into_iter().map(run_step).collect::<Vec<_>>()
        });
        let mut reports: Vec<_> = foreground.into_iter().map(run_step).collect();
        reports.extend(background.join().expect("steps do not panic"));
        reports
    });
    print!("{}", summary(&reports));
    ExitCode::from(reports.iter().map(|report| report.outcome.exit_status()).max().unwrap_or_default())
}

fn run_step(step: Step) -> Report {
    eprintln!("\nxtask: {}", step.name());
    let start = Instant::now();
    let outcome = step.run().unwrap_or_else(|error| {
        eprintln!("xtask: {}: {error}", step.name());
        outcome_of(&error, step.is_required() || setup::is_set("CI"))
    });
    // The background step runs no tests, and must not take those of another step.
    let skipped_tests = if step == Step::Published { 0 } else { skipped::take().len() };
    Report { step, outcome, took: start.elapsed(), skipped_tests }
}

fn outcome_of(error: &Error, is_required: bool) -> Outcome {
    match error {
        Error::Run { .. } => Outcome::Failed,
        _ if is_required => Outcome::Missing(error.to_string()),
        _ => Outcome::Skipped(error.to_string()),
    }
}

fn summary(reports: &[Report]) -> String {
    let mut text = String::from("\n");
    for report in reports {
        let (word, why) = match &report.outcome {
            Outcome::Missing(why) => ("FAILED", why.clone()),
            Outcome::Passed if report.skipped_tests > 0 => {
                ("ok", format!("SKIPPED tests, which cargo counts as passed: {}", report.skipped_tests))
            }
            Outcome::Passed => ("ok", String::new()),
            Outcome::Failed => ("FAILED", String::new()),
            Outcome::Skipped(why) => ("SKIPPED", why.clone()),
        };
        let seconds = report.took.as_secs_f64();
        let line = format!("{:10} {word:8} {seconds:7.1} s  {why}", report.step.name());
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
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
    fn the_summary_has_a_line_for_each_step() {
        let report = |step, outcome, tenths: u64| Report {
            step,
            outcome,
            took: Duration::from_millis(tenths * 100),
            skipped_tests: 0,
        };
        let skipped = Outcome::Skipped("no luacheck".into());
        let text = summary(&[
            report(Step::Fmt, Outcome::Passed, 4),
            Report { skipped_tests: 3, ..report(Step::Test, Outcome::Passed, 10) },
            report(Step::Lua, skipped, 0),
            report(Step::Clippy, Outcome::Failed, 1234),
        ]);
        let lines: Vec<_> = text.trim().lines().collect();
        assert_eq!(
            lines,
            [
                "fmt        ok           0.4 s",
                "test       ok           1.0 s  SKIPPED tests, which cargo counts as passed: 3",
                "lua        SKIPPED      0.0 s  no luacheck",
                "clippy     FAILED     123.4 s",
            ]
        );
    }
}
