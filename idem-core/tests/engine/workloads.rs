//! A seeded simulation of services on paused clocks. `workloads/README.md` explains how to run and extend it.

mod body;
mod call;
mod checks;
mod coverage;
mod draw;
mod history;
mod process;
mod provider;
mod random;
mod report;
mod scoreboard;
mod service;
mod settling;
mod store;
mod traffic;
mod world;

use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;
use std::thread;

use self::checks::Run;
use self::coverage::Coverage;
use self::process::Simulation;

const DEFAULT_FIRST_SEED: u64 = 1;
/// Any range of this many seeds should have every ingredient.
const DEFAULT_SEEDS: u64 = 700;
/// No further seed is started once this many have failed.
const MAX_FAILURES: usize = 3;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// The seeds that are left to run, and what the others have shown.
struct Campaign {
    seeds: Range<u64>,
    coverage: Coverage,
    /// A description of each failed seed.
    failures: Vec<String>,
}

impl Campaign {
    fn next_seed(&mut self) -> Option<u64> {
        self.seeds.next().filter(|_| self.failures.len() < MAX_FAILURES)
    }
}

fn run_seeds(campaign: &Mutex<Campaign>) {
    let lock = || campaign.lock().expect("no thread panics while it holds the lock");
    for seed in std::iter::from_fn(|| lock().next_seed()) {
        let simulation = Simulation::run(draw::service(seed));
        let run = Run::new(&simulation);
        let broken = checks::broken(&run);
        let coverage = Coverage::of(&run);

        let mut campaign = lock();
        campaign.coverage.add(coverage);
        if !broken.is_empty() {
            campaign.failures.push(format!(
                "PROPTEST_RNG_SEED={seed} IDEM_WORKLOADS=1\n{}{}",
                run.service,
                broken.concat()
            ));
        }
    }
}

#[test]
fn ordinary_services_keep_their_guarantees() {
    let first = variable("PROPTEST_RNG_SEED", DEFAULT_FIRST_SEED);
    let count = variable("IDEM_WORKLOADS", DEFAULT_SEEDS);
    let seeds = first..first.checked_add(count).expect("the last seed must fit in 64 bits");
    let campaign = Mutex::new(Campaign { seeds, coverage: Coverage::default(), failures: Vec::new() });
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| run_seeds(&campaign));
        }
    });

    let Campaign { coverage, failures, .. } = campaign.into_inner().expect("no thread has panicked");
    println!("{coverage:#?}");
    assert!(failures.is_empty(), "these services broke a check:\n{}", failures.join("\n"));
    if count >= DEFAULT_SEEDS {
        coverage.assert_complete();
    }
}

#[test]
fn a_seed_replays_exactly() {
    let replay = |seed| {
        let Simulation { history, .. } = Simulation::run(draw::service(seed));
        let mut keys: Vec<_> = history.keys.keys().collect();
        keys.sort_by_key(|key| key.text());
        keys.into_iter().map(|key| report::timeline(&history, key)).collect::<Vec<_>>()
    };
    let first = variable("PROPTEST_RNG_SEED", DEFAULT_FIRST_SEED);
    for seed in (first..).take(usize::try_from(variable("IDEM_WORKLOADS", DEFAULT_SEEDS).div_ceil(30)).unwrap()) {
        let (once, again) = (replay(seed), replay(seed));
        assert_eq!(once.len(), again.len(), "seed {seed}");
        for (once, again) in once.iter().zip(&again) {
            assert!(once == again, "seed {seed} gave\n{once}and then\n{again}");
        }
    }
}
