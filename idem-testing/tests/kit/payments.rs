//! Payments that charge twice only with some timing, each next to its corrected version.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use idem::testing::{Failure, Simulation, crash_point, error_point};
use idem::{Error, idempotent};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use tokio::join;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use crate::bank::{Bank, assert_fails, simulation};

const TIMEOUT: Duration = Duration::from_secs(10);
const MINUTE: Duration = Duration::from_mins(1);
const TWICE: &str = "left: 2";

#[derive(Default)]
struct FakeBank {
    charges: Cell<u32>,
}

impl FakeBank {
    async fn charge(&self) -> Result<()> {
        error_point("charging").await?;
        self.charges.set(self.charges.get() + 1);
        error_point("charged").await?; // the reply can be lost too
        Ok(())
    }

    async fn find_charge(&self) -> Result<Option<()>> {
        error_point("searching").await?;
        Ok((self.charges.get() > 0).then_some(()))
    }
}

fn as_in_the_manual(pay: impl AsyncFn(&FakeBank) -> Result<()>) -> Result<usize, Failure> {
    let simulation = Simulation::new(|_| FakeBank::default()).delay(MINUTE);
    simulation.explore(pay, async |bank, ()| assert_eq!(bank.charges.get(), 1))
}

#[test]
fn the_manual_has_this_bank_and_these_durations() {
    let source = include_str!("payments.rs");
    let bank = &source[source.find("struct FakeBank").unwrap()..source.find("\nfn as_in").unwrap()];
    for text in [bank, "timeout(Duration::from_secs(10), ", ".delay(Duration::from_mins(1))"] {
        assert!(include_str!("../../../docs/testing.md").contains(text), "{text}");
    }
}

#[idempotent(
    name = "payments.pay", key = order, skip(bank), at_most_once,
    recover = bank.find_charge(), recover_after = "at once",
)]
async fn pay(bank: &FakeBank, order: u32) -> Result<()> {
    timeout(TIMEOUT, bank.charge()).await?
}

#[test]
fn finds_a_payment_that_rejects_a_lost_reply() {
    #[idempotent(
        name = "payments.wrong", key = order, skip(bank), at_most_once,
        recover = bank.find_charge(), recover_after = "at once", reject = |_| true
    )]
    async fn wrong(bank: &FakeBank, order: u32) -> Result<()> {
        bank.charge().await
    }
    assert_fails(as_in_the_manual(async |bank| wrong(bank, 1).await), "an error at await point 4: \"charged\"");
    as_in_the_manual(async |bank| pay(bank, 1).await).unwrap();
}

#[test]
fn finds_a_payment_that_rejects_its_timeout_if_the_delay_exceeds_it() {
    fn is_timeout(error: &anyhow::Error) -> bool {
        error.is::<Elapsed>()
    }
    #[idempotent(
        name = "payments.wrong", key = order, skip(bank),
        at_most_once, recover = bank.find_charge(), recover_after = "at once", reject = is_timeout,
    )]
    async fn wrong(bank: &FakeBank, order: u32) -> Result<()> {
        timeout(TIMEOUT, bank.charge()).await?
    }
    let wrong = async |bank: &FakeBank| wrong(bank, 1).await;
    assert_fails(as_in_the_manual(wrong), "the call stopped waiting at await point 4: \"charged\"");
    as_in_the_manual(async |bank| pay(bank, 1).await).unwrap();
    let by_default = Simulation::new(|_| FakeBank::default());
    by_default.explore(wrong, async |bank, ()| assert_eq!(bank.charges.get(), 1)).unwrap();
}

#[test]
fn the_delay_is_real_time_with_io_and_applies_to_an_app() {
    let retries_a_timeout = async |((), bank): &((), Bank)| timeout(Duration::from_secs(2), bank.book("charge")).await;
    let simulation = Simulation::with_io(async |_| Bank::default()).delay(MINUTE).app(async |_, _| {});
    let result = simulation.explore(retries_a_timeout, async |((), bank), ()| assert_eq!(bank.entries().len(), 1));
    assert_fails(result, "the call stopped waiting at");
}

#[test]
fn a_long_delay_does_not_hide_a_race_behind_a_timeout() {
    let check_then_charge = async |bank: &FakeBank| match bank.find_charge().await? {
        Some(()) => Ok(()),
        None => timeout(TIMEOUT, bank.charge()).await?,
    };
    let result = as_in_the_manual(async |bank| {
        let (first, second) = join!(check_then_charge(bank), check_then_charge(bank));
        first.and(second)
    });
    assert_fails(result, "another branch overtook");
}

#[test]
fn the_check_waits_for_a_delayed_request_that_outlives_its_call() {
    async fn send(bank: Bank, has_key: bool) -> Result<()> {
        let request =
            async move { if has_key { bank.book_once("key", "charge").await } else { bank.book("charge").await } };
        Ok(timeout(TIMEOUT, tokio::spawn(request)).await??)
    }
    async fn find(bank: &Bank) -> Result<Option<()>> {
        Ok(bank.find("charge").await?)
    }
    #[idempotent(
        name = "payments.pay", key = order, skip(bank), at_most_once, recover = find(bank), recover_after = "at once",
    )]
    async fn pay(bank: &Bank, order: u32, has_key: bool) -> Result<()> {
        send(bank.clone(), has_key).await
    }
    let simulation = simulation().delay(MINUTE);
    assert_fails(simulation.explore(async |bank| pay(bank, 1, false).await, charged_once), TWICE);
    simulation.explore(async |bank| pay(bank, 1, true).await, charged_once).unwrap();
}

#[test]
fn the_methods_that_inject_no_delay_reject_one() {
    let simulation = simulation().delay(MINUTE);
    assert_fails(simulation.crash_at_every_await(async |_| {}, async |_, ()| {}), "only `explore`");
    assert_fails(simulation.duplicates(1, &[()], async |_, ()| {}, async |_| {}), "only `explore`");
}

#[allow(clippy::unused_async, reason = "a check is async")]
async fn charged_once(bank: &Bank, (): ()) {
    assert_eq!(bank.entries().len(), 1);
}

/// Differs between the runs of one simulation.
struct Latency(Mutex<Xoshiro256PlusPlus>);

impl Latency {
    fn new() -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(1).into())
    }

    async fn pass(&self) {
        let millis = self.0.lock().unwrap().random_range(20..200);
        sleep(Duration::from_millis(millis)).await;
    }
}

#[test]
fn always_finds_a_repeated_charge_whose_latency_varies() {
    #[idempotent(key = order, skip(bank, latency))]
    async fn wrong(bank: &Bank, latency: &Latency, order: u32) -> Result<(), Error> {
        latency.pass().await;
        bank.book("charge").await;
        Ok(())
    }
    #[idempotent(
        name = "payments.fixed", key = order, skip(bank, latency), at_most_once,
        recover = bank.find("charge"), recover_after = "at once"
    )]
    async fn fixed(bank: &Bank, latency: &Latency, order: u32) -> Result<(), Error> {
        latency.pass().await;
        bank.book("charge").await;
        Ok(())
    }
    let latency = &Latency::new();
    for _ in 0..200 {
        assert_fails(simulation().explore(async |bank| wrong(bank, latency, 1).await, charged_once), TWICE);
    }
    simulation().explore(async |bank| fixed(bank, latency, 1).await, charged_once).unwrap();
}

#[test]
fn always_finds_a_repeated_charge_behind_an_event_that_waits() {
    #[idempotent(key = order, skip(bank), wait = "5s")]
    async fn prepare(bank: &Bank, order: u32) -> Result<(), Error> {
        sleep(Duration::from_millis(300)).await;
        bank.find("charge").await.map(drop)
    }
    #[idempotent(key = order, skip(bank))]
    async fn charge(bank: &Bank, order: u32, has_key: bool) -> Result<(), Error> {
        if has_key {
            bank.book_once("key", "charge").await;
        } else {
            bank.book("charge").await;
        }
        Ok(())
    }
    let race = |has_key| {
        let events = async |bank: &Bank| {
            let paying = async {
                prepare(bank, 1).await?;
                charge(bank, 1, has_key).await
            };
            let (first, second) = join!(prepare(bank, 1), paying);
            first.and(second)
        };
        simulation().explore(events, charged_once)
    };
    for _ in 0..20 {
        assert_fails(race(false), TWICE);
    }
    race(true).unwrap();
}

/// Explores a call whose path depends on the number of its run, and returns the outcomes of its last point.
fn outcomes(polls: impl Fn(u32) -> u32, last_point: impl Fn(u32) -> &'static str) -> Vec<&'static str> {
    let runs = Cell::new(0);
    let seen = Mutex::new(BTreeSet::new());
    let setup = |_: &_| {
        runs.update(|runs| runs + 1);
        Cell::new("none")
    };
    let call = async |outcome: &Cell<&'static str>| {
        if outcome.get() == "none" {
            for _ in 0..polls(runs.get()) {
                crash_point("polling").await;
            }
            outcome.set("crash");
            outcome.set(match timeout(Duration::from_millis(500), error_point(last_point(runs.get()))).await {
                Ok(Ok(())) => "passed",
                Ok(Err(_)) => "error",
                Err(_) => "delay",
            });
        }
        Ok::<_, Error>(())
    };
    Simulation::new(setup).explore(call, async |outcome, ()| _ = seen.lock().unwrap().insert(outcome.get())).unwrap();
    seen.into_inner().unwrap().into_iter().collect()
}

#[test]
fn a_named_point_gets_every_fault_although_one_run_takes_another_path() {
    let all = ["crash", "delay", "error", "passed"];
    for odd_run in 1..8 {
        assert_eq!(outcomes(|run| if run == odd_run { 3 } else { 0 }, |_| "charged"), all, "{odd_run}");
        assert_eq!(outcomes(|_| 0, |run| if run == odd_run { "one bank" } else { "another" }), all, "{odd_run}");
    }
}
