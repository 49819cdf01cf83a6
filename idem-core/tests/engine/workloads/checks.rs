//! What the users of a service can rely on. Each module lists statements of the manual, with a test for each.

mod causes;
mod grants;
mod leases;
mod outages;
mod overload;
mod payments;
mod results;
mod shutdown;

use idem_core::Identity;

pub(super) use self::causes::Run;
pub(super) use self::grants::Grant;
use super::history::Call;
use super::report;

const CHECKS: [&[Check]; 6] =
    [results::CHECKS, payments::CHECKS, leases::CHECKS, outages::CHECKS, overload::CHECKS, shutdown::CHECKS];

/// A statement, and a function that returns whether it holds for each call, granted claim or process.
enum Check {
    Call(&'static str, fn(&Run<'_>, &Call) -> bool),
    Grant(&'static str, fn(&Run<'_>, &Grant<'_>) -> bool),
    Process(&'static str, fn(&Run<'_>, usize) -> bool),
}

/// Describes each statement that a run breaks, with the timeline of the first key concerned.
pub(super) fn broken(run: &Run<'_>) -> Vec<String> {
    let describe = |check: &Check| {
        let (statement, violations) = check.violations(run);
        let (subject, key) = violations.first()?;
        let timeline = key.map(|key| report::timeline(run.history, key)).unwrap_or_default();
        Some(format!("BROKEN by {subject} and {} others: {statement}\n{timeline}", violations.len() - 1))
    };
    CHECKS.into_iter().flatten().filter_map(describe).collect()
}

impl Check {
    /// Returns the statement, and what breaks it with its key. For a process, that is the key of its last request.
    fn violations<'a>(&self, run: &Run<'a>) -> (&'static str, Vec<(String, Option<&'a Identity>)>) {
        match *self {
            Self::Call(statement, holds) => {
                let calls = run.history.calls.iter().filter(|call| !holds(run, call));
                (statement, calls.map(|call| (format!("call {}", call.index), Some(&call.identity))).collect())
            }
            Self::Grant(statement, holds) => {
                let calls = run.grants().filter(|grant| !holds(run, grant)).map(|grant| grant.call);
                (
                    statement,
                    calls.map(|call| (format!("a claim of call {}", call.index), Some(&call.identity))).collect(),
                )
            }
            Self::Process(statement, holds) => {
                let last_key = |process| {
                    let last = run.history.exchanges.iter().rfind(|exchange| exchange.process == process);
                    last.map(|exchange| exchange.request.identity())
                };
                let processes = (0..run.history.exits.len()).filter(|process| !holds(run, *process));
                (statement, processes.map(|process| (format!("p{process}"), last_key(process))).collect())
            }
        }
    }
}
