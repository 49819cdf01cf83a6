//! An order is charged at most once, and only for its current total. If it is charged, it ends up paid and shipped
//! once, with its stock taken. A good card pays it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use idem::{Engine, MemoryStore, Policy};
use tokio::time::{sleep, timeout};

use super::example::db::Order;
use super::example::error::ShopError;
use super::example::memory::INITIAL_STOCK;
use super::example::payment::Status;
use super::example::provider::{Endpoint, Fault, KEY_TTL};
use super::example::shop::Shop;
use super::{FAULTS, World, hang_up, identity, replay, shop, status, survive};

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Pay(&'static str),
    PayWithFault(Endpoint, Fault),
    PayWhileMailIsDown,
    Hangup,
    /// The customer approves every challenge that they have seen, and their bank every debit.
    Approve,
    /// The requests that timed out or met a 500 take effect after all.
    LateRequests,
    NewAmount,
    NewAmountWithFault(Fault),
    /// The cart changes after a checkout has read its total.
    NewAmountWhilePaying,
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
            Event::PayWhileMailIsDown,
            Event::Hangup,
            Event::Approve,
            Event::LateRequests,
            Event::NewAmount,
            Event::NewAmountWithFault(Fault::Timeout),
            Event::NewAmountWithFault(Fault::LateCrash),
            Event::NewAmountWhilePaying,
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
        let shop = shop();
        let order = shop.create_order(4200).await.expect("an order");
        Self { shop, engine: Engine::in_memory(), order, challenges: Vec::new(), late: Vec::new() }
    }

    async fn apply(&mut self, event: Event) {
        let fault = match event {
            Event::PayWithFault(endpoint, fault) | Event::JobWithFault(endpoint, fault) => Some((endpoint, fault)),
            Event::NewAmountWithFault(fault) => Some((Endpoint::Cancel, fault)),
            _ => None,
        };
        self.shop.provider.account().faults.extend(fault);
        self.shop.mailer.is_down.store(matches!(event, Event::PayWhileMailIsDown), Ordering::Relaxed);
        match event {
            Event::Pay(card) => self.pay(card).await,
            Event::PayWithFault(..) | Event::PayWhileMailIsDown => self.pay("visa").await,
            Event::Hangup => {
                hang_up(&self.engine, self.shop.checkout(&self.order, "visa", self.row().await.cents)).await;
                assert!(self.row().await.paid_cents.is_some() || self.is_processing(), "a hangup lost the checkout");
            }
            Event::Approve => self.approve(),
            Event::LateRequests => self.deliver_late_requests(),
            Event::NewAmount => {
                let is_underway = self.is_processing() || self.charges() > 0;
                assert_eq!(self.change_total().await, !is_underway, "whether the cart changed");
            }
            Event::NewAmountWithFault(_) => drop(self.change_total().await),
            Event::NewAmountWhilePaying => self.race("visa", Duration::from_millis(10)).await,
            Event::Job { expires: false } => self.run_job(Duration::MAX).await,
            Event::Job { expires: true } | Event::JobWithFault(..) => self.run_job(Duration::ZERO).await,
            Event::KeyExpiry => sleep(KEY_TTL).await,
            Event::StoreLoss => self.engine = Engine::in_memory(),
        }
        let was_fault_used = self.shop.provider.account().faults.drain().count() == 0;
        if was_fault_used
            && matches!(event, Event::PayWithFault(Endpoint::Confirm, Fault::Timeout | Fault::ServerError))
        {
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
        self.deliver_webhook().await;
        self.check().await;

        let row = self.row().await;
        let charges = self.charges();
        assert!(charges == 1 || !returns, "the order was not charged");
        assert_eq!(usize::from(row.paid_cents.is_some()), charges, "paid orders");
        assert_eq!(usize::from(row.payment.is_some()), charges, "orders that hold stock");
        assert_eq!(self.shop.mailer.count().await, charges, "receipts");
        assert_eq!(self.shop.mailer.requests.lock().await.len(), charges, "requests to the mailer");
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
        match survive(&self.engine, self.shop.checkout(&self.order, card, self.row().await.cents)).await {
            Some(Ok(_)) => assert!(self.row().await.paid_cents.is_some(), "a receipt for an unpaid order"),
            Some(Err(ShopError::Declined)) => assert_eq!(self.charges(), 0, "a decline after a charge"),
            Some(Err(ShopError::NeedsApproval(url))) => self.challenges.push(url),
            Some(Err(ShopError::Idem(error))) => panic!("{error}"),
            _ => {}
        }
    }

    /// Lowers the total, and returns whether the shop accepted that.
    async fn change_total(&self) -> bool {
        let cents = self.row().await.cents - 100;
        let result = survive(&self.engine, self.shop.change_total(&self.order, cents)).await;
        let is_accepted = matches!(result, Some(Ok(())));
        assert_eq!(self.row().await.cents == cents, is_accepted, "the response and the cart disagree");
        is_accepted
    }

    /// Starts a checkout, and changes the cart after `delay`.
    async fn race(&self, card: &str, delay: Duration) {
        let paying = survive(&self.engine, self.shop.checkout(&self.order, card, self.row().await.cents));
        let changing = async {
            sleep(delay).await;
            self.change_total().await;
        };
        tokio::join!(paying, changing);
    }

    async fn deliver_webhook(&self) {
        survive(&self.engine, self.shop.settle(&self.order, Duration::MAX)).await.expect("no crash").expect("settled");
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
        assert!(charged.iter().all(|payment| payment.cents == row.cents), "charged another total than the cart's");
        let stock = self.shop.db.stock().await.expect("the stock");
        assert_eq!(stock + i64::from(row.payment.is_some()), INITIAL_STOCK);
        let shipments = self.shop.db.shipments().await.expect("the shipments");
        assert_eq!(shipments, i64::from(row.paid_cents.is_some()), "shipments");
    }
}

#[tokio::test(start_paused = true)]
async fn the_job_does_not_cancel_a_challenge_that_has_just_begun() {
    let hold = Duration::from_mins(30);
    let mut world = Orders::new().await;
    world.apply(Event::Pay("declined")).await;
    sleep(hold).await;
    world.apply(Event::Pay("challenge")).await;
    world.run_job(hold).await;
    world.apply(Event::Approve).await;
    assert_eq!(world.charges(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_challenge_cannot_be_approved_after_the_cart_has_changed() {
    let world: Orders = replay(&[Event::Pay("challenge"), Event::NewAmount, Event::Approve]).await;
    assert_eq!(world.charges(), 0);
    world.finish(true).await;
}

#[tokio::test(start_paused = true)]
async fn a_cart_that_changes_at_any_step_of_a_checkout_is_charged_its_own_total() {
    for earlier in
        [&[][..], &[Event::Pay("challenge")], &[Event::Pay("declined"), Event::NewAmountWithFault(Fault::LateCrash)]]
    {
        // Each request to the provider takes 20 ms.
        for delay in (0..100).step_by(10) {
            for card in ["visa", "challenge", "debit"] {
                let mut world: Orders = replay(earlier).await;
                world.race(card, Duration::from_millis(delay)).await;
                world.apply(Event::Approve).await;
                world.finish(true).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_click_pays_a_total_that_the_customer_has_not_seen() {
    for earlier in [&[][..], &[Event::Pay("declined")]] {
        for delay in (0..100).step_by(10) {
            let world: Orders = replay(earlier).await;
            let click = || survive(&world.engine, world.shop.checkout(&world.order, "visa", 4200));
            let changing = async {
                sleep(Duration::from_millis(delay)).await;
                world.change_total().await;
            };
            tokio::join!(click(), click(), changing);
            click().await;
            assert!(world.shop.provider.account().charges().all(|payment| payment.cents == 4200), "after {delay} ms");
            world.finish(true).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_webhook_at_any_step_of_a_checkout_ships_and_mails_once() {
    for delay in (0..100).step_by(10) {
        let world = Orders::new().await;
        let paying = survive(&world.engine, world.shop.checkout(&world.order, "visa", 4200));
        let notifying = async {
            sleep(Duration::from_millis(delay)).await;
            world.deliver_webhook().await;
        };
        tokio::join!(paying, notifying);
        assert_eq!(world.shop.db.shipments().await.unwrap(), 1);
        world.finish(false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_hangup_on_the_page_after_a_challenge_mails_once() {
    for patience in (0..60).step_by(10) {
        let world: Orders = replay(&[Event::Pay("challenge"), Event::Approve]).await;
        let page = world.shop.settle(&world.order, Duration::MAX);
        survive(&world.engine, timeout(Duration::from_millis(patience), page)).await;
        sleep(world.engine.policy().get_lease() * 2).await;
        world.finish(false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_engine_with_at_most_once_blocks_neither_the_order_nor_its_receipt() {
    for event in Orders::events() {
        let mut world = Orders::new().await;
        world.engine = Engine::builder(MemoryStore::new()).policy(Policy::new().at_most_once()).build().unwrap();
        world.apply(event).await;
        world.finish(true).await;
    }
}
