//! Bugs that need an early retry, an error, a restart or another branch order, each next to its corrected version.
#![allow(clippy::needless_pass_by_value, reason = "the lint exempts `Fn` arguments, but not `AsyncFn`")]

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::{Router, body::Body, routing::post};
use idem::http::IdempotencyLayer;
use idem::testing::{Failure, Simulation, crash_point, error_point};
use idem::{Attempt, Error, ErrorKind, OnCrash, Policy, idempotent};
use tokio::join;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::bank::{Bank, assert_fails, simulation};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Expects the entries in alphabetical order, whatever order they were booked in.
fn explore<E: std::fmt::Debug>(
    call: impl AsyncFn(&Bank) -> Result<(), E>,
    expected: &[&str],
) -> Result<usize, Failure> {
    simulation().explore(call, async |bank, ()| {
        let mut entries = bank.entries();
        entries.sort_unstable();
        assert_eq!(entries, expected);
    })
}

#[idempotent(
    name = "explore.charge", key = order, skip(bank), unknown = |_| false,
    recover = bank.find("charge"), recover_after = "at once",
)]
async fn charge(bank: &Bank, order: u32) -> Result<(), Error> {
    bank.book("charge").await;
    Ok(())
}

#[test]
fn finds_a_consumer_that_acknowledges_in_flight() {
    let wrong = async |bank: &Bank| match charge(bank, 1).await {
        Err(error) if error.kind() == ErrorKind::InFlight => Ok(()),
        result => result,
    };
    assert_fails(explore(wrong, &["charge"]), "crash at await point 2: after idem claims the key");
    assert_fails(explore(wrong, &["charge"]), "the first retry arrived at once");
    // No fault, seven crashes with a late and an early retry, and two slow points.
    assert_eq!(explore(async |bank| charge(bank, 1).await, &["charge"]).unwrap(), 17);
}

#[test]
fn finds_a_charge_that_is_repeated_because_a_later_step_fails() {
    async fn find(bank: &Bank) -> Result<Option<()>, BoxError> {
        Ok(bank.find("charge").await?)
    }
    #[idempotent(
        name = "explore.wrong", key = order, skip(bank), unknown = |_| false,
        recover = find(bank), recover_after = "at once",
    )]
    async fn wrong(bank: &Bank, order: u32) -> Result<(), BoxError> {
        bank.book("charge").await;
        Ok(error_point("mailing the receipt").await?)
    }
    #[idempotent(key = order, skip(bank))]
    async fn fixed(bank: &Bank, order: u32) -> Result<(), BoxError> {
        bank.book_once(&Attempt::current().downstream_key("bank"), "charge").await;
        Ok(error_point("mailing the receipt").await?)
    }
    let point = "after an error at await point 5: \"mailing the receipt\" (idem-testing/tests/kit/explore.rs:";
    assert_fails(explore(async |bank| wrong(bank, 1).await, &["charge"]), point);
    explore(async |bank| fixed(bank, 1).await, &["charge"]).unwrap();

    let check = async |bank: &Bank, _: Result<(), BoxError>| assert_eq!(bank.entries(), ["charge"]);
    assert_fails(simulation().crash_at_every_await(async |bank| wrong(bank, 1).await, check), point);
    simulation().crash_at_every_await(async |bank| fixed(bank, 1).await, check).unwrap();
}

#[test]
fn finds_an_error_that_is_swallowed_or_unwrapped() {
    let swallows = async |bank: &Bank| if error_point("asking").await.is_ok() { charge(bank, 1).await } else { Ok(()) };
    assert_fails(explore(swallows, &["charge"]), "after an error at await point 1: \"asking\"");
    let unwraps = async |bank: &Bank| {
        error_point("asking").await.unwrap();
        charge(bank, 1).await
    };
    assert_fails(explore(unwraps, &["charge"]), "after an error at \"asking\"");
}

#[test]
fn a_sibling_does_not_run_after_the_crash() {
    /// Has no point before its side effect at which a crash could hold it.
    #[derive(Default)]
    struct Ledger(Mutex<Vec<&'static str>>);
    impl Ledger {
        async fn book(&self, entry: &'static str) {
            if !self.has(&[entry]) {
                self.0.lock().unwrap().push(entry);
            }
            crash_point(entry).await;
        }
        fn has(&self, entries: &[&str]) -> bool {
            entries.iter().all(|entry| self.0.lock().unwrap().contains(entry))
        }
    }
    #[idempotent(
        name = "explore.transfer", key = order, skip(ledger, proof),
        unknown = |_| false, recover = async { Ok(ledger.has(proof).then_some(())) }, recover_after = "at once",
    )]
    async fn transfer(ledger: &Ledger, order: u32, proof: &[&'static str]) -> Result<(), Error> {
        join!(ledger.book("debit"), ledger.book("credit"));
        Ok(())
    }
    let simulation = Simulation::new(|_| Arc::<Ledger>::default());
    let check = |ledger: &Ledger| assert!(ledger.has(&["debit", "credit"]));
    let results = |proof: &'static [&'static str]| {
        let call = async |ledger: &Arc<Ledger>| transfer(ledger, 1, proof).await;
        let spawned = async |ledger: &Arc<Ledger>| {
            let ledger = Arc::clone(ledger);
            tokio::spawn(async move { transfer(&ledger, 1, proof).await }).await.unwrap()
        };
        [
            simulation.explore(call, async |ledger, ()| check(ledger)),
            simulation.explore(spawned, async |ledger, ()| check(ledger)),
            simulation.crash_at_every_await(call, async |ledger, _| check(ledger)),
        ]
    };
    for (wrong, fixed) in results(&["debit"]).into_iter().zip(results(&["debit", "credit"])) {
        assert_fails(wrong, ": \"debit\" (");
        fixed.unwrap();
    }
}

#[test]
fn finds_a_recovery_that_checks_any_one_of_three_branches() {
    const ALL: [&str; 3] = ["credit", "debit", "fee"];
    async fn find(bank: &Bank, proof: &[&'static str]) -> Result<Option<()>, Error> {
        crash_point("searching").await;
        Ok(proof.iter().all(|entry| bank.entries().contains(entry)).then_some(()))
    }
    #[idempotent(
        name = "explore.transfer", key = order, skip(bank, proof), unknown = |_| false,
        recover = find(bank, proof), recover_after = "at once"
    )]
    async fn transfer(bank: &Bank, order: u32, proof: &[&'static str]) -> Result<(), Error> {
        let fee = async {
            sleep(Duration::from_millis(200)).await;
            bank.book_once("fee", "fee").await;
        };
        join!(bank.book_once("from", "debit"), bank.book_once("to", "credit"), fee);
        Ok(())
    }
    let recovering = |proof: &[&'static str]| explore(async |bank| transfer(bank, 1, proof).await, &ALL);
    assert_fails(recovering(&["debit"]), "crash at await point 4: \"booked\"");
    assert_fails(recovering(&["credit"]), "crash at await point 6: \"booked\"");
    assert_fails(recovering(&["fee"]), "another branch overtook await point 3: \"booking\"");
    recovering(&ALL).unwrap();
}

#[test]
fn finds_a_router_that_keeps_its_downstream_key_in_memory() {
    fn serve(key: fn(&OnceLock<String>) -> String) -> Result<usize, Failure> {
        let simulation = simulation().app(async |engine, bank| {
            let bank = bank.clone();
            let memory = Arc::new(OnceLock::new());
            let pay = move || async move { bank.book_once(&key(&memory), "charge").await };
            Router::<()>::new().route("/", post(pay).layer(IdempotencyLayer::shared(engine).name("pay")))
        });
        simulation.explore(
            async |(app, _)| {
                let request = http::Request::post("/").header("idempotency-key", "6f1d0c52-9b3e-4a77-8c21");
                let status = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status();
                if status.is_success() { Ok(()) } else { Err(status) }
            },
            async |(_, bank), ()| assert_eq!(bank.entries(), ["charge"]),
        )
    }
    assert_fails(serve(|memory| memory.get_or_init(|| rand::random::<u64>().to_string()).clone()), ": \"booked\"");
    serve(|_| Attempt::current().downstream_key("bank")).unwrap();
}

#[test]
fn finds_an_app_that_remembers_a_message_that_failed() {
    let result = simulation().app(async |_, _| Cell::new(false)).explore(
        async |(seen, bank)| {
            if !seen.replace(true) {
                error_point("asking").await?;
                bank.book_once("order", "charge").await;
            }
            Ok::<_, BoxError>(())
        },
        async |(_, bank), ()| assert_eq!(bank.entries(), ["charge"]),
    );
    assert_fails(result, "after an error at await point 1: \"asking\"");
}

#[test]
fn finds_two_events_that_fulfil_one_order_at_once() {
    #[idempotent(key = key, skip(bank))]
    async fn fulfil(bank: &Bank, key: &str) -> Result<(), Error> {
        if bank.find("parcel").await?.is_none() {
            bank.book("parcel").await;
        }
        Ok(())
    }
    let race = |paid: &str, completed: &str| {
        let both = async |bank: &Bank| {
            let (paid, completed) = join!(fulfil(bank, paid), fulfil(bank, completed));
            paid.and(completed)
        };
        explore(both, &["parcel"])
    };
    assert_fails(race("event-1", "event-2"), "another branch overtook await point 4: \"booking\"");
    race("order-1", "order-1").unwrap();
}

#[test]
fn rejects_a_run_that_reaches_no_crash_point() {
    #[idempotent(key = order, skip(marked))]
    async fn ship(order: u32, marked: bool) -> Result<(), Error> {
        if marked {
            crash_point("shipping").await;
        }
        Ok(())
    }
    assert_fails(explore(async |_| Ok::<_, Error>(()), &[]), "reached no crash point");
    assert_fails(explore(async |_| ship(1, false).await, &[]), "reached no crash point");
    explore(async |_| ship(1, true).await, &[]).unwrap();
}

#[test]
fn reports_a_call_that_never_succeeds_unless_the_error_is_final() {
    #[idempotent(name = "pay_out", key = order, skip(bank))]
    async fn pay_out(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book("payout").await;
        Ok(())
    }
    let refusing = simulation().engine(|builder| builder.policy(Policy::new().on_crash(OnCrash::Refuse)));
    let check = async |bank: &Bank, ()| assert!(bank.entries().len() <= 1);
    assert_fails(refusing.explore(async |bank| pay_out(bank, 1).await, check), "still fails after 10 retries");
    assert_fails(refusing.explore(async |bank| pay_out(bank, 1).await, check), "return `Ok`");
    let gives_up = async |bank: &Bank| match pay_out(bank, 1).await {
        Err(error) if error.kind() == ErrorKind::UnknownOutcome => Ok(()),
        result => result,
    };
    refusing.explore(gives_up, check).unwrap();
}

#[test]
#[allow(clippy::await_holding_lock, reason = "a crash must not poison the lock")]
fn crash_at_every_await_still_retries_once_in_a_fixed_order() {
    let state = |_: &_| (Bank::default(), Mutex::new(0), RefCell::new(Vec::new()));
    let result = Simulation::new(state).crash_at_every_await(
        async |(bank, calls, order)| {
            let mut calls = calls.lock().unwrap();
            *calls += 1;
            charge(bank, 1).await.unwrap();
            drop(calls);
            let step = async |name| {
                crash_point(name).await;
                if !order.borrow().contains(&name) {
                    order.borrow_mut().push(name);
                }
            };
            futures_util::future::join(step("first"), step("second")).await;
        },
        async |(_, calls, order), ()| assert_eq!((*calls.lock().unwrap(), order.take()), (2, vec!["first", "second"])),
    );
    assert_eq!(result.unwrap(), 9);
}

#[test]
#[allow(clippy::await_holding_lock, reason = "a crash must not poison the lock")]
fn a_lock_held_across_branches_raises_no_false_alarm() {
    let simulation = Simulation::new(|_| (Bank::default(), Mutex::new(())));
    let results = |deduplicates: bool| {
        let call = async |(bank, lock): &(Bank, Mutex<()>)| {
            let _guard = lock.lock().unwrap();
            join!(bank.book_once("from", "debit"), bank.book_once("to", "credit"));
            if !deduplicates {
                bank.book("fee").await;
            }
            Ok::<_, Error>(())
        };
        let check = |bank: &Bank| assert_eq!(bank.entries().len(), if deduplicates { 2 } else { 3 });
        [
            simulation.explore(call, async |(bank, _), ()| check(bank)),
            simulation.crash_at_every_await(call, async |(bank, _), _| check(bank)),
        ]
    };
    for (wrong, fixed) in results(false).into_iter().zip(results(true)) {
        assert_fails(wrong, "crash at await point 6: \"booked\"");
        fixed.unwrap();
    }
}

#[test]
fn names_the_crash_that_loses_a_spawned_side_effect() {
    #[idempotent(key = order, skip(bank, waits))]
    async fn mail(bank: &Bank, order: u32, waits: bool) -> Result<(), Error> {
        let bank = bank.clone();
        let task = tokio::spawn(async move { bank.book_once("receipt", "mail").await });
        if waits {
            task.await.unwrap();
        }
        Ok(())
    }
    assert_fails(explore(async |bank| mail(bank, 1, false).await, &["mail"]), "after idem stores the result\n");
    explore(async |bank| mail(bank, 1, true).await, &["mail"]).unwrap();
}

#[test]
fn a_retry_can_wait_for_a_lease_of_several_hours() {
    let waits = async |bank: &Bank| {
        while charge(bank, 1).await.is_err() {
            sleep(Duration::from_mins(10)).await;
        }
        Ok::<_, Error>(())
    };
    let policy = Policy::new().lease(Duration::from_hours(5));
    let check = async |bank: &Bank, ()| assert_eq!(bank.entries(), ["charge"]);
    simulation().engine(|builder| builder.policy(policy)).explore(waits, check).unwrap();
}

#[tokio::test]
async fn an_error_point_succeeds_outside_a_simulation() {
    assert!(error_point("asking").await.is_ok());
}
