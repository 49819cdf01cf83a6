//! With the scanning job, the shop never requests a refund that the provider already has, and needs no operator. Its
//! books equal the provider's once the webhooks have arrived, even if a refund fails or a request that received a 500
//! completes after all.

use std::time::Duration;

use idem::{Engine, ErrorKind, Identity};
use tokio::time::Instant;

use super::example::error::ShopError;
use super::example::payment::{Refund, RefundStatus};
use super::example::provider::{Endpoint, Fault, KEY_TTL};
use super::example::refunds::Requested;
use super::example::shop::Shop;
use super::{FAULTS, World, hang_up, identity, replay, shop, status, survive};

pub(super) const TOTAL: i64 = 4200;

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
    /// The provider completes the requests that met a 500.
    LateRequests,
    /// The customer's bank accepts or returns the first refund.
    Bank(RefundStatus),
    Webhook,
}

pub(super) struct Refunds {
    pub(super) shop: Shop,
    pub(super) engine: Engine,
    order: String,
    pub(super) payment: String,
    pub(super) cents: i64,
    /// The amounts of the requests that met a 500 and can still complete.
    pub(super) late: Vec<i64>,
    /// Whether the provider has changed a refund on its own since its last webhook.
    pub(super) owes_webhook: bool,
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
            Event::LateRequests,
            Event::Bank(RefundStatus::Succeeded),
            Event::Bank(RefundStatus::Failed),
            Event::Webhook,
        ]);
        events
    }

    async fn new() -> Self {
        let shop = shop();
        let order = shop.create_order(TOTAL).await.expect("an order");
        // A whole checkout would take longer than most sequences.
        let payment = shop.provider.create_payment(&order, TOTAL).await.expect("a payment");
        shop.db.reserve(&order, &payment).await.expect("the stock");
        shop.provider.account().confirm(&payment.id, "visa").expect("a charge");
        let engine = Engine::in_memory();
        let payment = payment.id;
        Self { shop, engine, order, payment, cents: 1000, late: Vec::new(), owes_webhook: false, expired_keys: 0 }
    }

    async fn apply(&mut self, event: Event) {
        let fault = match event {
            Event::RefundWithFault(fault) | Event::Excessive(Some(fault)) => Some((Endpoint::Refund, fault)),
            Event::JobWithFailedLookup => Some((Endpoint::Read, Fault::Timeout)),
            _ => None,
        };
        self.shop.provider.account().faults.extend(fault);
        let before = self.refunded().len();
        match event {
            Event::Refund | Event::RefundWithFault(_) => drop(self.refund(self.cents).await),
            Event::Excessive(_) => drop(self.refund(TOTAL + 1).await),
            Event::Hangup => {
                hang_up(&self.engine, self.shop.refund_without_recover(&self.payment, 1, self.cents)).await;
            }
            Event::NewAmount => self.cents += 100,
            Event::Job | Event::JobWithFailedLookup => self.run_job(Duration::ZERO).await,
            Event::KeyExpiry => {
                tokio::time::sleep(KEY_TTL).await;
                self.expired_keys = self.shop.provider.account().saved.len();
            }
            Event::LateRequests => self.complete_late_requests(),
            Event::Bank(status) => self.advance_first_refund(status),
            Event::Webhook => self.deliver_webhook().await,
        }
        let was_fault_used = self.shop.provider.account().faults.drain().count() == 0;
        if was_fault_used && matches!(event, Event::RefundWithFault(Fault::ServerError)) {
            self.late.push(self.cents);
        }
        let refunded = self.refunded();
        assert!(refunded.len() <= before.max(1) || matches!(event, Event::LateRequests), "refunded twice");
        for row in self.recorded().await {
            let is_true = |it: &Refund| it.id == row.id && it.cents == row.cents && it.status >= row.status;
            assert!(refunded.iter().any(is_true), "the books are ahead of the provider");
        }
    }

    async fn state(&self) -> String {
        let identity = self.identity();
        let record = status(&self.engine, &identity).await;
        let first_key = identity.downstream_key("production/refund");
        let key = self.engine.provider_key(&identity, "production/refund").await.expect("the key");
        let reading = self.engine.read(&identity).await.expect("the record");
        let arguments = reading.record.map(|record| (record.attempt, record.fingerprint.is_some()));
        let recorded = summarize(&self.recorded().await);
        let saved: Vec<_> = self.shop.provider.account().saved.values().map(|it| (it.cents, it.reply)).collect();
        let provider = (summarize(&self.refunded()), saved, self.expired_keys, &self.late, self.owes_webhook);
        format!("{} {record} {arguments:?} {:?} {recorded:?} {provider:?}", self.cents, key.strip_prefix(&first_key))
    }

    async fn finish(mut self, returns: bool) {
        self.run_job(Duration::ZERO).await;
        if returns {
            let before = self.refunded().len();
            let began = Instant::now();
            let mut result = self.refund(self.cents).await.expect("no crash");
            // If a timeout or a crash has hidden the provider's reply to a key, this attempt only learns of it.
            if matches!(result, Err(ShopError::Failed)) {
                self.run_job(Duration::ZERO).await;
                result = self.refund(self.cents).await.expect("no crash");
            }
            match result {
                Ok(_) => {}
                Err(ShopError::Idem(error)) if error.kind() == ErrorKind::Mismatch && before > 0 => {}
                Err(error) => panic!("the refund is stuck: {error}"),
            }
            assert!(began.elapsed() < Duration::from_secs(1), "the retry waited");
            assert_eq!(self.refunded().len(), before.max(1), "refunds");
        }
        self.check_books().await;
        self.complete_late_requests();
        self.advance_first_refund(RefundStatus::Failed);
        self.check_books().await;
    }
}

/// Leaves out the random IDs.
fn summarize(refunds: &[Refund]) -> Vec<(i64, RefundStatus)> {
    refunds.iter().map(|refund| (refund.cents, refund.status)).collect()
}

impl Refunds {
    pub(super) fn identity(&self) -> Identity {
        identity("payments.refund", (&self.payment, 1))
    }

    /// Returns the provider's refunds.
    pub(super) fn refunded(&self) -> Vec<Refund> {
        self.shop.provider.account().refunds.clone()
    }

    /// Returns the refunds in the shop's books.
    pub(super) async fn recorded(&self) -> Vec<Refund> {
        self.shop.db.refunds(&self.order).await.expect("the refunds")
    }

    async fn refund(&self, cents: i64) -> Option<Result<Requested, ShopError>> {
        let result = survive(&self.engine, self.shop.refund_without_recover(&self.payment, 1, cents)).await;
        match &result {
            Some(Ok(requested)) => {
                let is_requested = |it: &Refund| it.id == requested.refund && it.cents == requested.cents;
                assert!(self.recorded().await.iter().any(is_requested), "a response without its refund");
            }
            Some(Err(ShopError::Refused)) => assert!(self.refunded().is_empty(), "a refusal after a refund"),
            _ => {}
        }
        result
    }

    fn complete_late_requests(&mut self) {
        for cents in self.late.drain(..) {
            self.owes_webhook |= self.shop.provider.account().refund(&self.payment, Some(1), cents).is_ok();
        }
    }

    fn advance_first_refund(&mut self, status: RefundStatus) {
        if let Some(first) = self.refunded().first().filter(|first| first.status < status) {
            self.shop.provider.account().advance_refund(&first.id, status);
            self.owes_webhook = true;
        }
    }

    async fn deliver_webhook(&mut self) {
        self.shop.sync_refunds(&self.payment).await.expect("the refunds");
        self.owes_webhook = false;
        assert_eq!(self.recorded().await, self.refunded());
    }

    /// Compares the books with the provider's. Only a change that the provider made on its own may need a webhook.
    pub(super) async fn check_books(&mut self) {
        if self.owes_webhook {
            self.deliver_webhook().await;
        }
        assert_eq!(self.recorded().await, self.refunded());
    }

    async fn run_job(&self, age: Duration) {
        survive(&self.engine, self.shop.settle_refunds(age)).await.expect("no crash").expect("the refunds");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_under_a_later_key_is_not_repeated_after_the_store_is_lost() {
    let mut world = Refunds::new().await;
    for event in [Event::RefundWithFault(Fault::ServerError), Event::Job, Event::Refund] {
        world.apply(event).await;
    }
    world.engine = Engine::in_memory();
    world.finish(true).await;
}

#[tokio::test(start_paused = true)]
async fn the_job_leaves_a_refund_that_may_still_be_in_flight() {
    let mut world = Refunds::new().await;
    world.apply(Event::RefundWithFault(Fault::Timeout)).await;
    world.run_job(Duration::from_mins(5)).await;
    assert_eq!(status(&world.engine, &world.identity()).await, "unknown");
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_fails_later_is_visible_and_needs_a_new_number() {
    let events = [Event::Refund, Event::Bank(RefundStatus::Failed), Event::Webhook, Event::Refund];
    let world: Refunds = replay(&events).await;
    assert_eq!(summarize(&world.recorded().await), [(1000, RefundStatus::Failed)]);
    survive(&world.engine, world.shop.refund_without_recover(&world.payment, 2, TOTAL)).await.unwrap().unwrap();
    assert_eq!(summarize(&world.recorded().await), [(1000, RefundStatus::Failed), (TOTAL, RefundStatus::Pending)]);
}

#[tokio::test(start_paused = true)]
async fn a_500_that_completes_after_its_retry_is_a_second_refund_in_the_books() {
    let first = Event::RefundWithFault(Fault::ServerError);
    let world: Refunds = replay(&[first, Event::Job, Event::Refund, Event::LateRequests, Event::Webhook]).await;
    let numbers: Vec<_> = world.recorded().await.iter().map(|refund| refund.number).collect();
    assert_eq!(numbers, [Some(1), Some(1)]);
}

#[tokio::test(start_paused = true)]
async fn the_job_does_not_reject_a_refund_that_is_still_pending() {
    let world: Refunds = replay(&[Event::RefundWithFault(Fault::LateTimeout), Event::Job]).await;
    assert_eq!(summarize(&world.recorded().await), [(1000, RefundStatus::Pending)]);
    assert_eq!(status(&world.engine, &world.identity()).await, "completed");
}

#[tokio::test(start_paused = true)]
async fn a_refund_from_the_providers_dashboard_reaches_the_books() {
    let mut world = Refunds::new().await;
    world.shop.provider.account().refund(&world.payment, None, 500).unwrap();
    world.refund(1000).await.unwrap().unwrap();
    world.deliver_webhook().await;
    assert_eq!(summarize(&world.recorded().await), [(500, RefundStatus::Pending), (1000, RefundStatus::Pending)]);
}

#[tokio::test(start_paused = true)]
async fn the_job_resolves_a_refund_that_the_webhook_has_booked_first() {
    let world: Refunds = replay(&[Event::RefundWithFault(Fault::LateTimeout), Event::Webhook, Event::Job]).await;
    assert_eq!(status(&world.engine, &world.identity()).await, "completed");
}
