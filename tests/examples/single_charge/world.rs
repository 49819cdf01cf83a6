//! An order of `examples/single_charge`, and the events that can happen to it.

mod recipe;

/// The example has its own formatting.
#[rustfmt::skip]
#[path = "../../../examples/single_charge"]
pub(crate) mod example {
    mod charge;
    mod services;
    mod settle;

    pub(crate) use self::charge::Charged;
    pub(crate) use self::services::{Fault, Payments, Shared, ShopError, Try};
}

use std::time::Duration;

use idem::{Attempt, Engine, ErrorKind};
use support::sequences::{WAIT, World, identity, status, survive};
use tokio::time::sleep;

use self::example::{Charged, Fault, Payments, Shared, ShopError, Try};
pub(crate) use self::recipe::{Recipe, WithLookup, WithoutLookup};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    Pay(&'static str, Option<Fault>),
    /// The provider's webhook arrives during a request, whose reply is then lost.
    PayWithEarlyWebhook,
    /// A process that treats a challenge as an error opens one.
    ChallengeAsError,
    ChangeCart,
    Job,
    /// Pending requests complete, and the customer approves a challenge.
    Approve,
    /// Pending requests complete, and a challenge is cancelled.
    Cancel,
    /// The provider reports every charge that has ended, including those that it has reported before.
    Webhook,
    LoseStore,
}

pub(crate) struct Tries<R = WithLookup> {
    pub(crate) payments: R,
    cents: i64,
}

impl<R: Recipe> World for Tries<R> {
    type Event = Event;

    fn events() -> Vec<Event> {
        let mut faults = vec![Fault::Unreachable, Fault::LateTimeout, Fault::LateCrash, Fault::Stall];
        let mut events = vec![Event::ChangeCart, Event::Job, Event::Approve, Event::Cancel, Event::LoseStore];
        events.extend([
            Event::Webhook,
            Event::PayWithEarlyWebhook,
            Event::ChallengeAsError,
            Event::Pay("invalid", None),
        ]);
        // These faults create no charge, and so no webhook. Without a lookup, they need an operator.
        if R::HAS_LOOKUP {
            faults.extend([Fault::Timeout, Fault::ServerError]);
            events.push(Event::Pay("invalid", Some(Fault::Timeout)));
        }
        for card in ["visa", "declined", "challenge"] {
            events.push(Event::Pay(card, None));
            events.extend(faults.iter().map(|&fault| Event::Pay(card, Some(fault))));
        }
        events
    }

    async fn new() -> Self {
        let services = Payments { engine: Engine::in_memory(), db: Shared::default(), provider: Shared::default() };
        let cents = 4200;
        services.db.lock().total = cents;
        Self { payments: services.into(), cents }
    }

    async fn apply(&mut self, event: Event) {
        let is_free = self.rows().iter().all(|row| row.state == Some(Charged::Unpaid));
        match event {
            Event::Pay(card, fault) if is_free => {
                self.insert_try(card, fault);
                self.settle_open_try().await;
            }
            Event::PayWithEarlyWebhook if is_free => {
                self.insert_try("visa", Some(Fault::LateTimeout));
                tokio::join!(self.settle_open_try(), async {
                    sleep(Duration::from_millis(500)).await;
                    self.deliver_webhooks().await;
                });
            }
            Event::ChallengeAsError if is_free => self.challenge_as_error().await,
            Event::Pay(..) | Event::PayWithEarlyWebhook | Event::ChallengeAsError => self.settle_open_try().await,
            Event::ChangeCart if is_free => {
                self.cents += 100;
                self.payments.db.lock().total = self.cents;
            }
            Event::ChangeCart => {}
            Event::Job => {
                sleep(WAIT).await;
                self.settle_open_try().await;
            }
            Event::Approve => self.payments.provider.lock().settle(&Charged::Paid),
            Event::Cancel => self.payments.provider.lock().settle(&Charged::Unpaid),
            Event::Webhook => self.deliver_webhooks().await,
            Event::LoseStore => {
                self.payments = Payments { engine: Engine::in_memory(), ..self.payments.clone() }.into();
            }
        }
        let account = self.payments.provider.lock();
        for row in self.rows().iter().filter(|row| row.card != "invalid") {
            let charges: Vec<_> = account.charges.iter().filter(|charge| charge.number == row.number).collect();
            assert!(charges.len() <= 1, "a try was sent twice");
            assert!(row.is_open() || charges == [row], "a try has ended otherwise at the provider");
        }
    }

    async fn state(&self) -> String {
        let record = status(self.engine(), &identity("payments.charge", (1_u32, self.rows().len().max(1) - 1))).await;
        format!("{} {:?} {record} {:?}", self.cents, self.payments.db.lock(), self.payments.provider.lock())
    }

    async fn finish(mut self, returns: bool) {
        let last = if R::HAS_LOOKUP { Event::Job } else { Event::Webhook };
        for event in [Event::Job, Event::Job, Event::Cancel, last] {
            self.apply(event).await;
        }
        self.assert_settled().await;
        if returns {
            self.apply(Event::Pay("visa", None)).await;
            assert_eq!(self.paid(), [self.cents]);
        }
    }
}

impl<R: Recipe> Tries<R> {
    pub(crate) fn engine(&self) -> &Engine {
        &self.payments.engine
    }

    pub(crate) fn rows(&self) -> Vec<Try> {
        self.payments.db.lock().tries.clone()
    }

    pub(crate) fn insert_try(&self, card: &str, fault: Option<Fault>) -> Try {
        let row = Try { order: 1, number: self.rows().len(), card: card.to_owned(), cents: self.cents, state: None };
        self.payments.db.lock().tries.push(row.clone());
        self.payments.provider.lock().fault = fault;
        row
    }

    pub(crate) async fn run(&self, step: impl Future<Output = Result<(), ShopError>>) {
        if let Some(Err(ShopError::Idem(error))) = survive(self.engine(), step).await {
            let awaits_webhook = !R::HAS_LOOKUP && error.kind() == ErrorKind::UnknownOutcome;
            assert!(error.kind() == ErrorKind::InFlight || awaits_webhook, "{error}");
        }
    }

    pub(crate) async fn settle_open_try(&self) {
        if let Some(row) = self.rows().into_iter().find(Try::is_open) {
            self.run(self.payments.settle_try(&row)).await;
        }
    }

    pub(crate) async fn deliver_webhooks(&self) {
        let charges = self.payments.provider.lock().charges.clone();
        for (index, charge) in charges.into_iter().enumerate().filter(|(_, charge)| !charge.is_open()) {
            let id = format!("ch_{index}");
            let row = &self.rows()[charge.number];
            self.run(self.payments.on_charge_ended(row, &id, charge.state.expect("an end"))).await;
        }
    }

    /// Lets the provider report that the first charge, which it had declined, is paid after all.
    pub(crate) async fn correct_refusal(&self) {
        self.payments.provider.lock().charges[0].state = Some(Charged::Paid);
        self.deliver_webhooks().await;
    }

    async fn challenge_as_error(&self) {
        let Try { order, number, card, cents, .. } = self.insert_try("challenge", None);
        let call = self.engine().operation("payments.charge").key(&(order, number)).fingerprint(&(&card, cents));
        let body = async |attempt: Attempt| {
            let key = attempt.downstream_key("production/charge");
            self.payments.provider.charge(key, order, number, &card, cents).await?;
            Err::<Charged, _>(ShopError::Provider)
        };
        assert!(matches!(call.at_most_once().run(body).await, Err(ShopError::Provider)));
    }

    pub(crate) async fn assert_settled(&self) {
        assert!(!self.rows().iter().any(Try::is_open), "a try is still open");
        assert_eq!(self.payments.db.lock().booked, self.paid());
        let unresolved = self.engine().unresolved("payments.charge", Duration::ZERO).await.expect("a listing");
        assert!(unresolved.is_empty(), "a record is still unknown");
    }

    /// Returns the amounts that the provider has charged.
    pub(crate) fn paid(&self) -> Vec<i64> {
        let account = self.payments.provider.lock();
        account.charges.iter().filter(|it| it.state == Some(Charged::Paid)).map(|it| it.cents).collect()
    }
}
