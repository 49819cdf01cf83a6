//! A refund is made at most once, is recorded if it was made, and needs no operator.

use std::time::Duration;

use idem::{Engine, ErrorKind, Identity};
use tokio::time::Instant;

use super::example::error::ShopError;
use super::example::provider::{Endpoint, Fault, KEY_TTL, Refund};
use super::example::shop::Shop;
use super::{FAULTS, World, hang_up, identity, status, survive};

const TOTAL: u64 = 4200;

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Refund,
    RefundWithFault(Fault),
    /// A request for more than was paid, which the provider refuses.
    Excessive(Option<Fault>),
    Hangup,
    NewAmount,
    Job,
    JobWithFailedLookup,
    KeyExpiry,
}

pub(super) struct Refunds {
    shop: Shop,
    engine: Engine,
    order: String,
    payment: String,
    cents: u64,
    /// The keys that the provider had saved at the last expiry.
    expired_keys: usize,
}

impl World for Refunds {
    type Event = Event;

    fn events() -> Vec<Event> {
        let mut events = FAULTS.map(Event::RefundWithFault).to_vec();
        events.extend([
            Event::Refund,
            Event::Excessive(None),
            Event::Excessive(Some(Fault::LateTimeout)),
            Event::Hangup,
            Event::NewAmount,
            Event::Job,
            Event::JobWithFailedLookup,
            Event::KeyExpiry,
        ]);
        events
    }

    async fn new() -> Self {
        let shop = Shop::default();
        let engine = Engine::in_memory();
        let order = shop.db.create_order(TOTAL).await;
        survive(&engine, shop.checkout(&order, "visa")).await.expect("no crash").expect("a receipt");
        let payment = shop.db.order(&order).await.expect("the order").payment.expect("its payment");
        Self { shop, engine, order, payment, cents: 1000, expired_keys: 0 }
    }

    async fn apply(&mut self, event: Event) {
        let fault = match event {
            Event::RefundWithFault(fault) | Event::Excessive(Some(fault)) => Some((Endpoint::Refund, fault)),
            Event::JobWithFailedLookup => Some((Endpoint::Read, Fault::Timeout)),
            _ => None,
        };
        self.shop.provider.account().faults.extend(fault);
        match event {
            Event::Refund | Event::RefundWithFault(_) => drop(self.refund(self.cents).await),
            Event::Excessive(_) => drop(self.refund(TOTAL + 1).await),
            Event::Hangup => hang_up(&self.engine, self.shop.refund(&self.payment, 1, self.cents)).await,
            Event::NewAmount => self.cents += 100,
            Event::Job | Event::JobWithFailedLookup => self.run_job(Duration::ZERO).await,
            Event::KeyExpiry => {
                tokio::time::sleep(KEY_TTL).await;
                self.expired_keys = self.shop.provider.account().saved.len();
            }
        }
        self.shop.provider.account().faults.clear();
        assert!(self.refunded().len() <= 1, "refunded twice");
    }

    async fn state(&self) -> String {
        let identity = self.identity();
        let record = status(&self.engine, &identity).await;
        let first_key = identity.downstream_key("production/refund");
        let key = self.engine.provider_key(&identity, "production/refund").await.expect("the key");
        let reading = self.engine.read(&identity).await.expect("the record");
        let arguments = reading.record.map(|record| (record.attempt, record.fingerprint.is_some()));
        let recorded = self.recorded().await;
        let saved: Vec<_> = self.shop.provider.account().saved.values().map(|it| (it.cents, it.reply)).collect();
        let provider = (self.refunded(), saved, self.expired_keys);
        format!("{} {record} {arguments:?} {:?} {recorded:?} {provider:?}", self.cents, key.strip_prefix(&first_key))
    }

    async fn finish(self, returns: bool) {
        self.run_job(Duration::ZERO).await;
        if returns {
            let was_refunded = !self.refunded().is_empty();
            let began = Instant::now();
            match self.refund(self.cents).await.expect("no crash") {
                Ok(_) => {}
                Err(ShopError::Idem(error)) if error.kind() == ErrorKind::Mismatch && was_refunded => {}
                Err(error) => panic!("the refund is stuck: {error}"),
            }
            assert!(began.elapsed() < Duration::from_secs(1), "the retry waited");
            assert_eq!(self.refunded().len(), 1, "refunds");
        }
        assert_eq!(self.recorded().await, self.refunded());
    }
}

impl Refunds {
    fn identity(&self) -> Identity {
        identity("payments.refund", (&self.payment, 1))
    }

    /// Returns the amounts that the provider has refunded.
    fn refunded(&self) -> Vec<u64> {
        self.shop.provider.account().refunds.iter().map(|(_, refund)| refund.cents).collect()
    }

    /// Returns the amounts that the shop knows of.
    async fn recorded(&self) -> Vec<u64> {
        self.shop.db.order(&self.order).await.expect("the order").refunds.into_values().collect()
    }

    async fn refund(&self, cents: u64) -> Option<Result<Refund, ShopError>> {
        let result = survive(&self.engine, self.shop.refund(&self.payment, 1, cents)).await;
        match &result {
            Some(Ok(refund)) => assert_eq!(self.refunded(), [refund.cents], "a receipt without its refund"),
            Some(Err(ShopError::Refused)) => assert!(self.refunded().is_empty(), "a refusal after a refund"),
            _ => {}
        }
        result
    }

    async fn run_job(&self, age: Duration) {
        survive(&self.engine, self.shop.settle_refunds(age)).await.expect("no crash").expect("the refunds");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_under_a_later_key_is_not_repeated_after_the_store_is_lost() {
    let mut world = Refunds::new().await;
    for event in [Event::RefundWithFault(Fault::Timeout), Event::Job, Event::Refund] {
        world.apply(event).await;
    }
    world.engine = Engine::in_memory();
    world.finish(true).await;
}

#[tokio::test(start_paused = true)]
async fn the_job_leaves_a_refund_that_may_still_be_in_flight() {
    let mut world = Refunds::new().await;
    world.apply(Event::RefundWithFault(Fault::Timeout)).await;
    world.run_job(Duration::from_secs(300)).await;
    assert_eq!(status(&world.engine, &world.identity()).await, "unknown");
}
