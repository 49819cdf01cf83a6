//! The queued webhook and its consumer in the drills. The stream is in memory, and is down whenever the store is.
//!
//! A message's age follows the wall clock, so none becomes a dead letter here. idem-queue's own tests cover that.

recipe!(queued_webhook);

use std::cell::RefCell;
use std::marker::PhantomData;

use ::idem::Engine;
use ::idem::queue::{Delivery, History, Reason, Source};
use futures_util::FutureExt as _;
use support::drills::fleet::{self, IS_STORE_DOWN};
use support::drills::ledger::report_done;
use support::drills::{Caller, Recipe, SERVICE};
use tokio::time::Instant;

/// Shadows the crate, so that the recipe publishes to the stream in memory.
mod idem {
    pub(super) use ::idem::idempotent;

    pub(super) mod queue {
        pub(crate) use ::idem::queue::*;

        pub(crate) struct RedisStreamsPublisher<C>(pub(crate) std::marker::PhantomData<fn() -> C>);
    }
}

impl<C> RedisStreamsPublisher<C> {
    async fn connect<F>(_connector: F) -> Result<Self, QueueError> {
        Ok(Self(PhantomData))
    }
}

const DRILLS: Recipe = Recipe {
    effect: Some("apply_event"),
    caller: Some(Caller { request: |_| request().boxed(), timeout: 10, pause: 5 }),
    main: || consume().boxed(),
    ..SERVICE
};

#[test]
fn survives_the_quick_drills() {
    DRILLS.run_quick_drills();
}

#[test]
#[ignore = "slow"]
fn survives_the_slow_drills() {
    DRILLS.run_slow_drills();
}

/// How long an entry stays with a consumer that does not extend it.
const VISIBILITY: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(500);

async fn request() -> bool {
    let events = Arc::new(RedisStreamsPublisher(PhantomData));
    receive(State((events, fleet::tracker())), Bytes::from(r#"{"id": "evt_1"}"#)).await.is_success()
}

/// The `main` of the Queues page, which also waits for the route's tasks.
async fn consume() {
    Box::pin(Consumer::new(Stream).run(json(process), fleet::sigterm())).await.expect("the source never fails");
    let tasks = fleet::tracker();
    tasks.close();
    tasks.wait().await;
    Engine::current().shutdown(Duration::from_secs(5)).await;
}

struct Stream;

struct Entry {
    message: Message,
    history: History,
    /// `None` once the entry is acknowledged or dead-lettered.
    due: Option<Instant>,
}

thread_local! {
    static ENTRIES: RefCell<Vec<Entry>> = RefCell::default();
}

/// Waits out an outage, as a source that reconnects does.
async fn connected() {
    while IS_STORE_DOWN.get() {
        sleep(POLL).await;
    }
}

async fn reschedule(delivery: &Delivery<usize>, delay: Option<Duration>) -> Result<(), QueueError> {
    connected().await;
    ENTRIES.with_borrow_mut(|entries| {
        let entry = &mut entries[delivery.receipt];
        entry.history = delivery.history;
        entry.due = entry.due.and(delay).map(|delay| Instant::now() + delay);
    });
    Ok(())
}

fn take_next(entries: &mut [Entry]) -> Option<Delivery<usize>> {
    let index = entries.iter().position(|entry| entry.due.is_some_and(|due| due <= Instant::now()))?;
    let entry = &mut entries[index];
    entry.due = Some(Instant::now() + VISIBILITY);
    Some(Delivery::new(entry.message.clone(), entry.history, index))
}

impl<C> idem::queue::Publisher for RedisStreamsPublisher<C> {
    async fn publish(&self, _: &str, messages: &[Message]) -> Result<(), QueueError> {
        if IS_STORE_DOWN.get() {
            return Err(QueueError::client("connection refused"));
        }
        let entry = |message| Entry { message, history: History::default(), due: Some(Instant::now()) };
        ENTRIES.with_borrow_mut(|entries| entries.extend(messages.iter().cloned().map(entry)));
        Ok(())
    }
}

impl Source for Stream {
    type Receipt = usize;

    fn name(&self) -> &str {
        STREAM
    }

    async fn receive(&self, _: usize) -> Result<Vec<Delivery<usize>>, QueueError> {
        sleep(POLL).await;
        connected().await;
        Ok(ENTRIES.with_borrow_mut(|entries| take_next(entries)).into_iter().collect())
    }

    async fn ack(&self, delivery: &Delivery<usize>) -> Result<(), QueueError> {
        report_done(0..1);
        reschedule(delivery, None).await
    }

    async fn retry(&self, delivery: &Delivery<usize>, delay: Duration) -> Result<(), QueueError> {
        reschedule(delivery, Some(delay)).await
    }

    async fn dead_letter(&self, delivery: &Delivery<usize>, _: &Reason) -> Result<(), QueueError> {
        reschedule(delivery, None).await
    }

    fn extend_interval(&self) -> Option<Duration> {
        Some(VISIBILITY / 3)
    }

    async fn extend(&self, delivery: &Delivery<usize>) -> Result<(), QueueError> {
        reschedule(delivery, Some(VISIBILITY)).await
    }
}
