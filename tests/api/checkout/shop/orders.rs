//! An order is charged at most once. If it is charged, it ends up paid with its stock taken, and a good card pays it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use idem::Engine;

use super::example::db::{INITIAL_STOCK, Order};
use super::example::error::ShopError;
use super::example::provider::{Endpoint, Fault, KEY_TTL, Status};
use super::example::shop::Shop;
use super::{FAULTS, World, hang_up, identity, status, survive};

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Pay(&'static str),
    PayWithFault(Endpoint, Fault),
    PayWhileMailIsDown,
    Hangup,
    /// The customer approves every challenge that they have seen, and their bank every debit.
    Approve,
    /// The requests that timed out reach the provider after all.
    LateRequests,
    NewAmount,
    /// The settling job, before or after the order's hold has expired.
    Job {
        expires: bool,
    },
    JobWithFault(Endpoint, Fault),
    KeyExpiry,
    StoreLoss,
}

pub(super) struct Orders {
    shop: Shop,
    engine: Engine,
    order: String,
    challenges: Vec<String>,
    /// The payments for which a confirmation is still in flight.
    late: Vec<String>,
}

impl World for Orders {
    type Event = Event;

    fn events() -> Vec<Event> {
        let mut events = ["visa", "declined", "challenge", "debit"].map(Event::Pay).to_vec();
        events.extend(FAULTS.map(|fault| Event::PayWithFault(Endpoint::Confirm, fault)));
        events.extend([
            Event::PayWithFault(Endpoint::Create, Fault::LateCrash),
            Event::PayWithFault(Endpoint::Cancel, Fault::Timeout),
            Event::PayWithFault(Endpoint::Cancel, Fault::LateCrash),
            Event::PayWhileMailIsDown,
            Event::Hangup,
            Event::Approve,
            Event::LateRequests,
            Event::NewAmount,
            Event::Job { expires: false },
            Event::Job { expires: true },
            Event::JobWithFault(Endpoint::Cancel, Fault::Timeout),
            Event::JobWithFault(Endpoint::Cancel, Fault::LateTimeout),
            Event::KeyExpiry,
            Event::StoreLoss,
        ]);
        events
    }

    async fn new() -> Self {
        let shop = Shop::default();
        let order = shop.db.create_order(4200).await;
        Self { shop, engine: Engine::in_memory(), order, challenges: Vec::new(), late: Vec::new() }
    }

    async fn apply(&mut self, event: Event) {
        if let Event::PayWithFault(endpoint, fault) | Event::JobWithFault(endpoint, fault) = event {
            self.shop.provider.account().faults.insert(endpoint, fault);
        }
        self.shop.mailer.is_down.store(matches!(event, Event::PayWhileMailIsDown), Ordering::Relaxed);
        match event {
            Event::Pay(card) => self.pay(card).await,
            Event::PayWithFault(..) | Event::PayWhileMailIsDown => self.pay("visa").await,
            Event::Hangup => {
                hang_up(&self.engine, self.shop.checkout(&self.order, "visa")).await;
                assert!(self.row().await.paid_cents.is_some() || self.is_processing(), "a hangup lost the checkout");
            }
            Event::Approve => self.approve(),
            Event::LateRequests => self.deliver_late_requests(),
            Event::NewAmount => drop(self.shop.db.discount(&self.order, self.row().await.cents - 100).await),
            Event::Job { expires: false } => self.run_job(Duration::MAX).await,
            Event::Job { expires: true } | Event::JobWithFault(..) => self.run_job(Duration::ZERO).await,
            Event::KeyExpiry => tokio::time::sleep(KEY_TTL).await,
            Event::StoreLoss => self.engine = Engine::in_memory(),
        }
        let was_fault_used = self.shop.provider.account().faults.drain().count() == 0;
        if was_fault_used && matches!(event, Event::PayWithFault(Endpoint::Confirm, Fault::Timeout)) {
            self.late.extend(self.row().await.payment);
        }
        self.shop.mailer.is_down.store(false, Ordering::Relaxed);
        self.check().await;
    }

    async fn state(&self) -> String {
        let row = self.row().await;
        let record = status(&self.engine, &identity("orders.checkout", &self.order)).await;
        let mut state = format!("{} {:?} {} {record}", row.cents, row.paid_cents, row.is_mailed);
        for payment in &self.shop.provider.account().payments {
            let status = match &payment.status {
                Status::NeedsApproval(_) => &Status::NeedsApproval(String::new()),
                status => status,
            };
            let is_current = row.payment.as_ref() == Some(&payment.id);
            let is_late = self.late.contains(&payment.id);
            state = format!("{state} {:?}", (payment.cents, status, is_current, is_late));
        }
        format!("{state} {}", self.challenges.len())
    }

    async fn finish(mut self, returns: bool) {
        if returns {
            let total = self.row().await.cents;
            let is_underway = self.is_processing() || self.charges() > 0;
            self.pay("visa").await;
            let paid = self.row().await.paid_cents;
            assert!(paid.is_some() || self.is_processing(), "a good card did not pay");
            assert!(is_underway || paid == Some(total), "{paid:?} was charged instead of {total}");
        }
        self.run_job(Duration::ZERO).await;
        self.approve();
        self.deliver_late_requests();
        self.run_job(Duration::ZERO).await;
        self.check().await;

        let row = self.row().await;
        let charges = self.charges();
        assert!(charges == 1 || !returns, "the order was not charged");
        assert_eq!(usize::from(row.paid_cents.is_some()), charges, "paid orders");
        assert_eq!(usize::from(row.payment.is_some()), charges, "orders that hold stock");
        assert_eq!(self.shop.mailer.count().await, charges, "receipts");
    }
}

impl Orders {
    async fn row(&self) -> Order {
        self.shop.db.order(&self.order).await.expect("the order")
    }

    fn charges(&self) -> usize {
        self.shop.provider.account().charges().count()
    }

    fn is_processing(&self) -> bool {
        self.shop.provider.account().payments.iter().any(|payment| payment.status == Status::Processing)
    }

    /// Sends one request, and compares its response with the provider's records.
    async fn pay(&mut self, card: &str) {
        match survive(&self.engine, self.shop.checkout(&self.order, card)).await {
            Some(Ok(_)) => assert!(self.row().await.paid_cents.is_some(), "a receipt for an unpaid order"),
            Some(Err(ShopError::Declined)) => assert_eq!(self.charges(), 0, "a decline after a charge"),
            Some(Err(ShopError::NeedsApproval(url))) => self.challenges.push(url),
            Some(Err(ShopError::Idem(error))) => panic!("{error}"),
            _ => {}
        }
    }

    fn approve(&mut self) {
        let mut account = self.shop.provider.account();
        let payments: Vec<_> = account.payments.iter().map(|payment| payment.id.clone()).collect();
        for reference in self.challenges.drain(..).chain(payments) {
            account.approve(&reference);
        }
    }

    fn deliver_late_requests(&mut self) {
        for payment in self.late.drain(..) {
            self.shop.provider.account().confirm(&payment, "visa").expect("the payment");
        }
    }

    async fn run_job(&self, hold: Duration) {
        survive(&self.engine, self.shop.settle_orders(hold)).await.expect("no crash").expect("the orders");
    }

    /// Checks what must hold at all times.
    async fn check(&self) {
        let row = self.row().await;
        let charged: Vec<_> = self.shop.provider.account().charges().cloned().collect();
        assert!(charged.len() <= 1, "charged twice");
        assert!(charged.iter().all(|payment| row.payment.as_ref() == Some(&payment.id)), "charged without stock");
        assert!(row.paid_cents.is_none_or(|cents| charged.iter().any(|it| it.cents == cents)), "paid without a charge");
        assert_eq!(self.shop.db.stock().await + u32::from(row.payment.is_some()), INITIAL_STOCK);
    }
}

#[tokio::test(start_paused = true)]
async fn the_job_does_not_cancel_a_challenge_that_has_just_begun() {
    let hold = Duration::from_secs(1800);
    let mut world = Orders::new().await;
    world.apply(Event::Pay("declined")).await;
    tokio::time::sleep(hold).await;
    world.apply(Event::Pay("challenge")).await;
    world.run_job(hold).await;
    world.apply(Event::Approve).await;
    assert_eq!(world.charges(), 1);
}
