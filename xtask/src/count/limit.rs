//! The release check that compares the cost of a call on Redis with the previous release.

use std::thread;

use super::{Args, CALLS, Cost, Counter, LOADS, Load, build_all};
use crate::cargo::Outcome;
use crate::error::Error;
use crate::release::BASELINE;

/// The largest rise that passes, in percent. Counts vary by about 2% between runs.
const MAX_RISE: u64 = 5;
/// What is compared, with its name in the `counted` program and its loads. A first call includes the work of a replay.
const SIDES: [(&str, &str, &[Load]); 4] = [
    ("Function", "idem", &LOADS),
    ("Named HTTP layer", "named", &LOADS),
    ("Function, 2 kB", "large", &[("first", 64)]),
    ("HTTP layer, 2 kB", "large-http", &[("first", 64)]),
];

/// Prints the counts of the previous release and of the working tree, and fails if one has risen too much.
pub(crate) fn check() -> Result<Outcome, Error> {
    let args = Args { commits: vec![BASELINE.to_owned()] };
    let programs = build_all(&args)?;
    let (current, previous) = (&programs[0].1, &programs[1].1);
    let (first_counter, second_counter) = (Counter::start()?, Counter::start()?);

    println!("| Instructions / allocations | Call | Callers | {BASELINE} | Working tree |");
    println!("|---|---|--:|--:|--:|");
    let mut rises = Vec::new();
    for (name, side, loads) in SIDES {
        for &load @ (case, callers) in loads {
            let (before, now) = thread::scope(|scope| {
                let before = scope.spawn(|| first_counter.cost(previous, side, load));
                let now = second_counter.cost(current, side, load);
                (before.join().expect("counting does not panic"), now)
            });
            let (before, now) = (before?, now?);
            println!("| {name} | {case} | {callers} | {before} | {now} |");
            let described = |rise| format!("{name}, {case} call, {callers} at a time: {rise}");
            rises.extend(excessive_rises(before, now).map(described));
        }
    }
    Ok(if rises.is_empty() { Outcome::Passed } else { Outcome::Failed(rises.join("\n")) })
}

/// Describes each count that has risen by more than [`MAX_RISE`]. It compares totals, because one more allocation in a
/// rounded figure per call can be 5%.
fn excessive_rises(before: Cost, now: Cost) -> impl Iterator<Item = String> {
    let counts =
        [("instructions", before.instructions, now.instructions), ("allocations", before.allocations, now.allocations)];
    let excessive = counts.into_iter().filter(|(_, before, now)| now * 100 > before * (100 + MAX_RISE));
    excessive.map(|(what, before, now)| {
        let calls = CALLS[1] - CALLS[0];
        format!("the {what} of {calls} calls rose by more than {MAX_RISE}%, from {before} to {now}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_count_fails_once_it_has_risen_by_more_than_a_twentieth() {
        let before = Cost { instructions: 2000, allocations: 100 };
        let rises = |instructions, allocations| -> Vec<_> {
            excessive_rises(before, Cost { instructions, allocations }).collect()
        };
        assert_eq!(rises(2100, 105), [""; 0]);
        assert_eq!(rises(1000, 50), [""; 0]);
        assert_eq!(rises(2101, 50), ["the instructions of 5120 calls rose by more than 5%, from 2000 to 2101"]);
        assert_eq!(rises(2000, 106), ["the allocations of 5120 calls rose by more than 5%, from 100 to 106"]);
    }
}
