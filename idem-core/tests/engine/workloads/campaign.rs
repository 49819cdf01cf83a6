//! Runs a range of seeds on all cores.

use std::num::NonZero;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::thread;

use super::checks::{self, Findings, Run};
use super::coverage::Coverage;
use super::draw;
use super::process::Simulation;
use super::tally::Tally;

/// What the seeds have shown.
#[derive(Default)]
pub(super) struct Campaign {
    pub(super) coverage: Coverage,
    pub(super) tally: Tally,
    /// A description of each failed seed.
    pub(super) failures: Vec<String>,
}

impl Campaign {
    /// Runs `seeds`, but starts no further one once `max_failures` have failed.
    pub(super) fn run(seeds: Range<u64>, max_failures: usize) -> Self {
        let shared = Mutex::new((seeds, Self::default()));
        let lock = || shared.lock().expect("no thread panics while it holds the lock");
        let next_seed = || {
            let (seeds, campaign) = &mut *lock();
            seeds.next().filter(|_| campaign.failures.len() < max_failures)
        };
        let run_seeds = || {
            while let Some(seed) = next_seed() {
                let outcome = catch_unwind(|| run_seed(seed)).ok();
                lock().1.add(seed, outcome);
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
                scope.spawn(run_seeds);
            }
        });
        shared.into_inner().expect("no thread has panicked").1
    }

    /// Adds the outcome of a seed, which is `None` if it has panicked.
    fn add(&mut self, seed: u64, outcome: Option<(Coverage, Vec<Findings>)>) {
        let describe = |what: &str| format!("PROPTEST_RNG_SEED={seed} IDEM_WORKLOADS=1\n{}{what}", draw::service(seed));
        let Some((coverage, findings)) = outcome else {
            self.tally.add_panic(seed);
            self.failures.push(describe("PANICKED\n"));
            return;
        };
        self.coverage.add(coverage);
        self.tally.add(seed, &findings);
        let violations: String = findings.into_iter().filter_map(|findings| findings.violation).collect();
        if !violations.is_empty() {
            self.failures.push(describe(&violations));
        }
    }
}

fn run_seed(seed: u64) -> (Coverage, Vec<Findings>) {
    let simulation = Simulation::run(draw::service(seed));
    let run = Run::new(simulation.service(), &simulation.history);
    (Coverage::of(&run), checks::judge(&run))
}
