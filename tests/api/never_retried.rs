//! The manual's listing for a caller that never retries, beside the same function without its options.
#![cfg(all(feature = "macros", feature = "testing"))]

#[cfg(feature = "axum")]
mod disconnects;

use std::cell::RefCell;
use std::time::Duration;

use idem::testing::{FaultyStore, StoreFault, StoreRequest};
use idem::{Engine, MemoryStore, with_engine};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

thread_local! {
    static EVENTS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

async fn mail(_: u64) -> anyhow::Result<()> {
    sleep(SECOND).await;
    EVENTS.with_borrow_mut(|events| events.push("mailed"));
    Ok(())
}

fn mark_sent(_: u64) {
    EVENTS.with_borrow_mut(|events| events.push("marked"));
}

use idem::{OnOutage, Policy, idempotent};

const FAIL_OPEN: Policy = Policy::inherit().on_outage(OnOutage::RunUnprotected);

#[idempotent(name = "reminders.send", key = reminder, policy = FAIL_OPEN, wait = "1m")]
async fn send(reminder: u64) -> anyhow::Result<()> {
    mail(reminder).await // your code
}

async fn remind(reminder: u64) {
    match send(reminder).await {
        Ok(()) => mark_sent(reminder), // your code
        Err(error) => tracing::error!("a reminder was not sent: {error:#}"),
    }
}

#[idempotent(name = "reminders.careless", key = reminder)]
async fn send_with_defaults(reminder: u64) -> anyhow::Result<()> {
    mail(reminder).await
}

async fn remind_carelessly(reminder: u64) {
    let _ = send_with_defaults(reminder).await;
    mark_sent(reminder);
}

#[test]
fn the_manual_quotes_the_listing() {
    let page = include_str!("../../docs/recipes.md");
    let (_, section) = page.split_once("## A caller that never retries\n").unwrap();
    let (_, rest) = section.split_once("```rust,ignore\n").unwrap();
    let (listing, _) = rest.split_once("```").unwrap();
    assert!(include_str!("never_retried.rs").contains(listing), "{listing}");
}

#[tokio::test(start_paused = true)]
async fn a_reminder_is_mailed_during_an_outage() {
    let store = FaultyStore::new(MemoryStore::new());
    let faults = store.faults();
    with_engine(Engine::new(store), async {
        remind(1).await;
        remind(1).await;
        assert_eq!(EVENTS.take(), ["mailed", "marked", "marked"], "the store is up");

        faults.always(StoreRequest::Claim, StoreFault::Fail);
        remind(2).await;
        assert_eq!(EVENTS.take(), ["mailed", "marked"]);
        remind_carelessly(2).await;
        assert_eq!(EVENTS.take(), ["marked"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reminder_is_mailed_once_after_its_replica_is_killed() {
    async fn race(remind: impl AsyncFn(u64)) -> Vec<&'static str> {
        let (killed, ()) = tokio::join!(biased; timeout(SECOND / 2, remind(1)), remind(1));
        killed.expect_err("the mail takes a second");
        EVENTS.take()
    }
    idem::test_engine!();
    assert_eq!(race(remind).await, ["mailed", "marked"]);
    remind(1).await;
    assert_eq!(EVENTS.take(), ["marked"]);

    assert_eq!(race(remind_carelessly).await, ["marked"]);
}

#[tokio::test(start_paused = true)]
async fn a_reminder_that_mismatches_is_not_marked() {
    let engine = Engine::in_memory();
    for name in ["reminders.send", "reminders.careless"] {
        let other = engine.operation(name).key(&1_u64).fingerprint("other arguments");
        other.run(async |_| anyhow::Ok(())).await.unwrap();
    }
    with_engine(engine, async {
        remind(1).await;
        assert_eq!(EVENTS.take(), [""; 0]);
        remind_carelessly(1).await;
        assert_eq!(EVENTS.take(), ["marked"]);
    })
    .await;
}
