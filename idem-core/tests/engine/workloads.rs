//! A seeded simulation of ordinary services, on a paused clock.
//!
//! Each seed draws a service (`service.rs`), runs it (`run.rs`) against simulated stores (`store.rs`), and checks what
//! its callers saw (`history.rs`, `checks.rs`). `coverage.rs` shows that no check was vacuous.
//!
//! `PROPTEST_RNG_SEED` is the first seed, and `IDEM_WORKLOADS` is the number of seeds. A seed fixes the service but not
//! the engine's jitter, so a failure may need several runs to recur.

mod checks;
mod coverage;
mod history;
mod run;
mod service;
mod store;

use self::coverage::Coverage;
use self::service::Service;

const DEFAULT_FIRST_SEED: u64 = 1;
const DEFAULT_SEEDS: u64 = 20;
/// The default seeds have every ingredient. Other seeds may lack a rare one unless there are this many.
const ENOUGH_SEEDS: u64 = 200;

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// In these services, a claim reaches the store after a failed resend of its withdrawal, or after its own retry.
#[test]
fn late_claims_are_withdrawn_before_the_shutdown_ends() {
    for seed in [1570, 1571] {
        let service = Service::draw(seed);
        let broken = checks::broken(&service, &run::simulate(&service));
        assert!(broken.is_empty(), "{service}{}", broken.join("\n"));
    }
}

#[test]
fn ordinary_services_keep_their_guarantees() {
    let first = variable("PROPTEST_RNG_SEED", DEFAULT_FIRST_SEED);
    let seeds = variable("IDEM_WORKLOADS", DEFAULT_SEEDS);
    let mut coverage = Coverage::default();
    let mut failed = Vec::new();
    for seed in (0..seeds).map(|offset| first.wrapping_add(offset)) {
        let service = Service::draw(seed);
        let history = run::simulate(&service);
        coverage.add(&service, &history);
        let broken = checks::broken(&service, &history);
        if !broken.is_empty() {
            println!("PROPTEST_RNG_SEED={seed} IDEM_WORKLOADS=1\n{service}{}\n", broken.join("\n"));
            failed.push(seed);
        }
    }
    println!("{coverage:#?}");
    assert!(failed.is_empty(), "{} of {seeds} services broke a check. Their seeds are {failed:?}", failed.len());
    if seeds >= ENOUGH_SEEDS || (first == DEFAULT_FIRST_SEED && seeds >= DEFAULT_SEEDS) {
        coverage.assert_complete();
    }
}
