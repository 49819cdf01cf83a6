//! Crash points, schedules and limits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::{Router, body::Body, routing::post};
use idem::http::IdempotencyLayer;
use idem::testing::Simulation;
use idem::{Durability, Error, ErrorKind, OnCrash, Policy, idempotent};
use tokio::task::yield_now;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::bank::{Bank, assert_fails, simulation};

/// Returns the total number of steps after each crash and retry.
fn totals(handler: impl AsyncFn(Arc<AtomicUsize>) -> Result<(), Error>) -> Vec<usize> {
    let totals = RefCell::new(BTreeSet::new());
    let result = Simulation::new(|_| Arc::<AtomicUsize>::default()).crash_at_every_await(
        async |steps| handler(Arc::clone(steps)).await,
        async |steps, retry| {
            retry.unwrap();
            totals.borrow_mut().insert(steps.load(SeqCst));
        },
    );
    result.unwrap();
    totals.into_inner().into_iter().collect()
}

#[test]
fn crashes_at_unmarked_awaits_and_outlasts_a_long_lease() {
    #[idempotent(key = job, skip(steps), lease = "5h")]
    async fn work(steps: Arc<AtomicUsize>, job: u32) -> Result<(), Error> {
        for _ in 0..3 {
            yield_now().await;
            steps.fetch_add(1, SeqCst);
        }
        Ok(())
    }
    assert_eq!(totals(async |steps| work(steps, 1).await), [3, 4, 5, 6]);
}

#[test]
fn crashes_inside_spawned_tasks_that_renew_their_lease() {
    #[idempotent(key = job, skip(steps), detach)]
    async fn work(steps: Arc<AtomicUsize>, job: u32) -> Result<(), Error> {
        for pause in [47_000, 1, 1, 20_000] {
            sleep(Duration::from_millis(pause)).await;
            steps.fetch_add(1, SeqCst);
        }
        Ok(())
    }
    assert_eq!(totals(async |steps| tokio::spawn(work(steps, 1)).await.unwrap()), [4, 5, 6, 7, 8]);
}

#[test]
fn crashes_a_handler_behind_the_http_layer() {
    let simulation = Simulation::new(|engine| {
        let bank = Bank::default();
        let route = post(async |bank: axum::extract::State<Bank>| bank.book("charge").await);
        (
            Router::new()
                .route("/", route.layer(IdempotencyLayer::shared(engine).name("pay")))
                .with_state(bank.clone()),
            bank,
        )
    });
    let request = || {
        http::Request::post("/")
            .header("idempotency-key", "6f1d0c52-9b3e-4a77-8c21-d5e4f0a9b813")
            .body(Body::empty())
            .unwrap()
    };
    let result = simulation.crash_at_every_await(
        async |(app, _)| app.clone().oneshot(request()).await,
        async |(_, bank), _| assert_eq!(bank.entries(), ["charge"]),
    );
    assert_fails(result, ": \"booked\"");
}

#[test]
fn uses_the_configured_policy() {
    #[idempotent(name = "charge", key = order, skip(bank))]
    async fn charge(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book("charge").await;
        Ok(())
    }
    let blocked = Cell::new(0);
    let refusing = simulation().engine(|builder| builder.policy(Policy::new().on_crash(OnCrash::Refuse)));
    let result = refusing.crash_at_every_await(
        async |bank| charge(bank, 1).await,
        async |bank, retry| {
            assert!(bank.entries().len() <= 1);
            blocked.set(blocked.get() + u32::from(retry.is_err_and(|error| error.kind() == ErrorKind::UnknownOutcome)));
        },
    );
    assert_eq!((result.unwrap(), blocked.get()), (7, 4));
}

#[test]
fn retries_a_call_that_has_returned() {
    let result = Simulation::new(|_| Cell::new(0))
        .crash_at_every_await(async |runs| runs.set(runs.get() + 1), async |runs, ()| assert_eq!(runs.get(), 1));
    assert_fails(result, "just after the call returned");
}

#[test]
fn endless_calls_fail_instead_of_hanging() {
    assert_fails(
        simulation().crash_at_every_await(async |_| std::future::pending().await, async |_, ()| {}),
        "within 3600s of simulated time",
    );
    let spin = async |_: &Bank| loop {
        yield_now().await;
    };
    assert_fails(simulation().crash_at_every_await(spin, async |_, ()| {}), "more than 2000 await points");
}

#[test]
fn an_endless_retry_reports_the_limit_that_includes_the_lease() {
    #[idempotent(key = job, skip(bank), lease = "5h")]
    async fn work(bank: &Bank, job: u32) -> Result<(), Error> {
        bank.book("job").await;
        Ok(())
    }
    let hangs_on_conflict = async |bank: &Bank| match work(bank, 1).await {
        Err(error) if error.kind() == ErrorKind::InFlight => std::future::pending().await,
        result => result,
    };
    assert_fails(simulation().explore(hangs_on_conflict, async |_, ()| {}), "within 21600s of simulated time");
}

#[tokio::test]
async fn explains_that_it_cannot_run_inside_a_runtime() {
    assert_fails(simulation().crash_at_every_await(async |_| {}, async |_, ()| {}), "use `#[test]`");
}

#[test]
fn schedules_are_seeded_and_deliver_each_message_one_to_three_times() {
    let schedules = |seed| {
        let runs = RefCell::new(Vec::new());
        let result = Simulation::new(|_| RefCell::new(Vec::new())).duplicates(
            seed,
            &[0, 1, 2, 3],
            async |log, &message| log.borrow_mut().push(message),
            async |log| runs.borrow_mut().push(log.take()),
        );
        result.unwrap();
        runs.into_inner()
    };
    assert_eq!(schedules(1), schedules(1));
    assert_ne!(schedules(1), schedules(2));
    let mut copies = BTreeSet::new();
    for run in schedules(1) {
        assert!((0..4).map(|message| run.iter().position(|&seen| seen == message)).is_sorted(), "{run:?}");
        copies.extend((0..4).map(|message| run.iter().filter(|&&seen| seen == message).count()));
    }
    assert_eq!(copies, BTreeSet::from([1, 2, 3]));
}

#[test]
fn only_the_returned_state_shows_a_key_that_is_too_broad() {
    #[idempotent(key = key, skip_all)]
    async fn confirm(bank: &Bank, key: (u32, u32), time: &'static str) -> Result<(), Error> {
        bank.book(time).await;
        Ok(())
    }
    let mails = |key: fn(u32) -> (u32, u32)| {
        let handle =
            async |bank: &Bank, &(version, time): &(u32, &'static str)| confirm(bank, key(version), time).await;
        simulation().duplicates(1, &[(1, "10:00"), (2, "11:00")], handle, async |bank| bank.entries()).unwrap()
    };
    assert_eq!(mails(|version| (7, version)), ["10:00", "11:00"]);
    assert_eq!(mails(|_| (7, 0)), ["10:00"]);
}

#[test]
fn does_not_blame_duplicates_for_nondeterministic_state() {
    let runs = AtomicUsize::new(0);
    let result = simulation().duplicates(1, &[()], async |_, ()| {}, async |_| runs.fetch_add(1, SeqCst));
    assert_fails(result, "two runs without duplicates differ");
}

#[test]
fn a_correct_handler_passes_with_a_durability_level() {
    #[idempotent(
        name = "simulation.charge", key = order, skip(bank), unknown = |_| false,
        recover = bank.find("charge"), recover_after = "at once"
    )]
    async fn charge(bank: &Bank, order: u32) -> Result<(), Error> {
        bank.book("charge").await;
        Ok(())
    }
    let crashes = |level| {
        simulation().engine(move |builder| builder.policy(Policy::new().durability(level))).crash_at_every_await(
            async |bank| charge(bank, 1).await,
            async |bank, retry| {
                retry.unwrap();
                assert_eq!(bank.entries(), ["charge"]);
            },
        )
    };
    let replicated = Durability::Replicated { replicas: 1, timeout: Duration::from_secs(1) };
    assert!(crashes(replicated).unwrap() > crashes(Durability::Acknowledged).unwrap());
}
