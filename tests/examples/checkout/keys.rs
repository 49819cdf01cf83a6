//! The guarantee of `with_stable_provider_key`: at most one refund is made under the keys that the provider has not
//! answered with a failure, however long a request stays pending, and whatever the store and the operator get wrong.

use std::marker::PhantomData;

use idem::admin::InspectReply;
use idem::store::RecordStore as _;
use idem::store::protocol::{Step, Stored, Write};
use idem::{Engine, Identity, MemoryStore};
use tokio::time::sleep;

use super::example::db::Return;
use super::example::provider::{Endpoint, Fault, Reply};
use super::recipe::{ChangingKey, Recipe, StableKey};
use super::refunds::Refunds;
use super::{WAIT, World, identity, replay, status, survive};

/// Small enough that the provider would accept a second and a third refund.
const CENTS: i64 = 100;

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    /// The job runs after a whole wait.
    Job(Option<Fault>),
    /// The store's clock jumps past the wait, and the job runs at once.
    JobAfterClockJump,
    /// The provider completes the pending requests.
    PendingSucceeds,
    /// The provider saves a 500 for the pending requests, which their timeouts have hidden.
    PendingFails,
    /// An operator resolves the refund as rejected without asking the provider.
    Reject,
    LoseMark,
    LoseCounter,
    LoseEverything,
}

/// Applies the write that `change` derives from the record's TTL, if the record exists.
async fn change_record(store: &MemoryStore, identity: &Identity, change: impl Fn(u64) -> Write + Send + Sync) {
    let decide = |stored: Option<Stored<'_>>| {
        let ttl = stored.and_then(|stored| stored.left);
        Step { reply: (), write: ttl.map_or(Write::Nothing, &change) }
    };
    store.update(identity, decide).await.expect("a reply");
}

/// A shop with one open return. No failed request completes here, so a second refund breaks the guarantee.
pub(super) struct Keys<R> {
    recipe: PhantomData<R>,
    world: Refunds,
    store: MemoryStore,
}

impl<R: Recipe> World for Keys<R> {
    type Event = Event;

    fn events() -> Vec<Event> {
        let faults = [Fault::Stall, Fault::Timeout, Fault::ServerError, Fault::Unreachable, Fault::Crash];
        let mut events = faults.map(|fault| Event::Job(Some(fault))).to_vec();
        events.extend([
            Event::Job(None),
            Event::JobAfterClockJump,
            Event::PendingSucceeds,
            Event::PendingFails,
            Event::Reject,
            Event::LoseMark,
            Event::LoseCounter,
            Event::LoseEverything,
        ]);
        events
    }

    async fn new() -> Self {
        let store = MemoryStore::new();
        let mut world = Refunds::new().await;
        world.engine = Engine::new(store.clone());
        let row = Return { payment: world.payment.clone(), number: 1, cents: CENTS };
        world.shop.db.insert_return(&row).await.expect("a return");
        Self { recipe: PhantomData, world, store }
    }

    async fn apply(&mut self, event: Event) {
        let refund = self.world.identity();
        match event {
            Event::Job(fault) => {
                sleep(WAIT).await;
                self.run_job(fault).await;
            }
            Event::JobAfterClockJump => {
                change_record(&self.store, &refund, |ttl| Write::Extend { life: ttl - 600_000 }).await;
                self.run_job(None).await;
            }
            Event::PendingSucceeds => self.end_pending_requests(true),
            Event::PendingFails => self.end_pending_requests(false),
            Event::Reject => {
                if let Ok(InspectReply::Known(known)) = self.world.engine.inspect(&refund).await {
                    self.world.engine.resolve(&refund, known.fence).rejected().await.expect("a reply");
                }
            }
            Event::LoseMark => change_record(&self.store, &self.mark(), |_| Write::Delete).await,
            Event::LoseCounter => change_record(&self.store, &self.counter(), |_| Write::Delete).await,
            Event::LoseEverything => {
                self.store = MemoryStore::new();
                self.world.engine = Engine::new(self.store.clone());
            }
        }
        assert!(self.world.refunded().len() + self.pending_keys().len() <= 1, "two requests can move the money");
    }

    async fn state(&self) -> String {
        let finding = ("finding", self.world.identity().downstream_key("idem.provider_key"));
        let mut records = Vec::new();
        for (index, record) in [self.counter(), self.mark(), identity("idem.provider_key", finding)].iter().enumerate()
        {
            let reading = self.world.engine.read(record).await.expect("a reply");
            if let Some((_, kept)) = reading.record.as_ref().and_then(|record| record.state.kept()) {
                let value: serde_json::Value = serde_json::from_slice(&kept.payload).expect("JSON");
                records.push((value["fence"].as_u64(), index, value["number"].as_u64()));
            }
        }
        // Only the order of the fencing tokens matters.
        records.sort_unstable();
        let records: Vec<_> = records.into_iter().map(|(_, index, number)| (index, number)).collect();
        format!("{} {records:?}", self.world.state().await)
    }

    /// If the customer `returns`, the pending request outlasts enough waits for the keys to catch up with it.
    async fn finish(mut self, returns: bool) {
        // Each key takes one attempt, if the store has lost what the provider answered.
        let attempts = self.world.shop.provider.account().saved.len() + 1;
        if returns {
            self.run_jobs(attempts).await;
        }
        self.apply(Event::PendingSucceeds).await;
        self.run_jobs(attempts).await;
        assert_eq!(self.world.refunded().len(), 1, "refunds");
        assert!(self.world.shop.db.open_returns().await.expect("the returns").is_empty(), "the return is still open");
        self.world.check_books().await;
    }
}

impl<R: Recipe> Keys<R> {
    fn counter(&self) -> Identity {
        identity("idem.provider_key", self.world.identity().downstream_key("production/refund"))
    }

    fn mark(&self) -> Identity {
        identity("idem.provider_key", ("failed", self.world.identity().downstream_key("production/refund")))
    }

    async fn run_job(&self, fault: Option<Fault>) {
        let Refunds { shop, engine, .. } = &self.world;
        shop.provider.account().faults.extend(fault.map(|fault| (Endpoint::Refund, fault)));
        survive(engine, R::refund_open_returns(shop)).await.transpose().expect("the returns");
        shop.provider.account().faults.clear();
    }

    async fn run_jobs(&mut self, count: usize) {
        for _ in 0..count {
            self.apply(Event::Job(None)).await;
        }
    }

    fn pending_keys(&self) -> Vec<String> {
        let account = self.world.shop.provider.account();
        let pending = account.saved.iter().filter(|(_, saved)| matches!(saved.reply, Reply::Pending));
        pending.map(|(key, _)| key.clone()).collect()
    }

    fn end_pending_requests(&self, succeeds: bool) {
        for key in self.pending_keys() {
            let mut account = self.world.shop.provider.account();
            let mut reply = Reply::ServerError;
            if succeeds {
                reply = Reply::Refunded(account.refunds.len());
                account.refund(&self.world.payment, Some(1), CENTS).expect("a refund");
            }
            account.saved.get_mut(&key).expect("the key").reply = reply;
        }
    }
}

const STALL: Event = Event::Job(Some(Fault::Stall));

#[tokio::test(start_paused = true)]
async fn a_request_that_is_pending_through_many_waits_is_paid_once() {
    let mut shop: Keys<StableKey> = replay(&[STALL]).await;
    shop.run_jobs(50).await;
    assert_eq!((shop.pending_keys().len(), shop.world.refunded().len()), (1, 0));
    shop.finish(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_500_that_is_hidden_or_whose_mark_is_lost_takes_one_more_wait() {
    let failure = Event::Job(Some(Fault::ServerError));
    for (events, waits) in [(&[failure][..], 1), (&[STALL, Event::PendingFails], 2), (&[failure, Event::LoseMark], 2)] {
        let mut shop: Keys<StableKey> = replay(events).await;
        shop.run_jobs(waits - 1).await;
        assert_eq!(status(&shop.world.engine, &shop.world.identity()).await, "unknown", "{events:?}");
        shop.run_jobs(1).await;
        assert_eq!(shop.world.refunded().len(), 1, "{events:?}");
    }
}

#[tokio::test(start_paused = true)]
#[should_panic = "two requests can move the money"]
async fn a_changing_key_fails_the_check_if_a_request_outlasts_the_wait() {
    replay::<Keys<ChangingKey>>(&[STALL, Event::Job(None)]).await;
}

#[tokio::test(start_paused = true)]
#[should_panic = "two requests can move the money"]
async fn a_changing_key_fails_the_check_if_the_stores_clock_jumps() {
    replay::<Keys<ChangingKey>>(&[STALL, Event::JobAfterClockJump]).await;
}

#[tokio::test(start_paused = true)]
#[should_panic = "two requests can move the money"]
async fn a_changing_key_fails_the_check_after_a_wrong_rejection() {
    let mut shop = replay::<Keys<ChangingKey>>(&[STALL, Event::Reject]).await;
    shop.run_job(None).await;
    shop.apply(Event::PendingSucceeds).await;
}
