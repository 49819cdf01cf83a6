//! A charge that follows the refund's recipe, with a row for each try to pay. An order is charged once, for the total of
//! its cart, and no decline leaves it stuck.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use idem::admin::InspectReply;
use idem::{Attempt, Engine, ErrorKind, ProviderReply, idempotent};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::example::error::ShopError;
use super::example::provider::Fault;
use super::returns::WAIT;
use super::{World, identity, replay, status, survive};

/// How a try has ended. `Unpaid` is a decline, a cancellation or a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Charged {
    Paid,
    Unpaid,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Try {
    number: usize,
    card: &'static str,
    cents: i64,
    /// `None` while the try is open. At the provider, `None` while its charge waits for a challenge.
    end: Option<Charged>,
}

#[derive(Debug, Clone, Copy)]
enum Saved {
    Reply(Try),
    ServerError,
    InUse(Try),
}

#[derive(Debug, Default)]
struct Account {
    charges: Vec<Try>,
    saved: BTreeMap<String, Saved>,
    fault: Option<Fault>,
}

impl Account {
    fn charge(&mut self, key: String, request: Try) -> Result<Try, ShopError> {
        let fault = self.fault.take();
        let saved = match (fault, self.saved.get(&key)) {
            (Some(Fault::Unreachable), _) => return Err(ShopError::Unreachable),
            (Some(Fault::Timeout), _) => return Err(ShopError::Provider),
            // The provider neither creates a charge nor saves this reply.
            _ if request.card == "invalid" => return Ok(Try { end: Some(Charged::Unpaid), ..request }),
            (_, Some(&saved)) => saved,
            (Some(Fault::Stall), None) => Saved::InUse(request),
            (Some(Fault::ServerError), None) => Saved::ServerError,
            (_, None) => self.apply(request),
        };
        self.saved.insert(key, saved);
        match saved {
            Saved::Reply(charge) if fault != Some(Fault::LateTimeout) => Ok(charge),
            Saved::ServerError => Err(ShopError::Failed),
            Saved::Reply(_) | Saved::InUse(_) => Err(ShopError::Provider),
        }
    }

    fn apply(&mut self, mut request: Try) -> Saved {
        request.end = match request.card {
            "declined" => Some(Charged::Unpaid),
            "challenge" => None,
            _ => Some(Charged::Paid),
        };
        self.charges.push(request);
        Saved::Reply(request)
    }

    /// Completes the pending requests, and then ends the challenges with `end`.
    fn settle(&mut self, end: Charged) {
        for (key, saved) in self.saved.clone() {
            if let Saved::InUse(request) = saved {
                let reply = self.apply(request);
                self.saved.insert(key, reply);
            }
        }
        for charge in &mut self.charges {
            charge.end.get_or_insert(end);
        }
    }
}

#[derive(Clone, Default)]
struct Payments(Arc<Mutex<Account>>);

impl Payments {
    #[idempotent(
        name = "payments.charge",
        key = (order, number),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, ShopError::Unreachable),
        recover = async { self.find_charge(number) },
        recover_after = "5m",
        detach,
    )]
    async fn charge(&self, order: u32, number: usize, card: &'static str, cents: i64) -> Result<Charged, ShopError> {
        if let Some(earlier) = self.find_charge(number)? {
            return Ok(earlier);
        }
        let request = |key| std::future::ready(self.account().charge(key, Try { number, card, cents, end: None }));
        let classify = |error: &ShopError| match error {
            ShopError::Failed => ProviderReply::Failed,
            _ => ProviderReply::Unknown,
        };
        let charge = Attempt::current().with_stable_provider_key("production/charge", request, classify).await?;
        charge.end.ok_or(ShopError::Processing)
    }

    fn find_charge(&self, number: usize) -> Result<Option<Charged>, ShopError> {
        let found = self.account().charges.iter().find(|charge| charge.number == number).copied();
        found.map(|charge| charge.end.ok_or(ShopError::Processing)).transpose()
    }

    fn account(&self) -> MutexGuard<'_, Account> {
        self.0.lock().expect("no request panics")
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Pay(&'static str, Option<Fault>),
    ChangeCart,
    Job,
    /// Pending requests complete, and the customer approves a challenge.
    Approve,
    /// Pending requests complete, and a challenge is cancelled.
    Cancel,
    /// The provider reports how the open try has ended, if it has.
    Webhook,
    LoseStore,
}

pub(super) struct Tries {
    payments: Payments,
    engine: Engine,
    cents: i64,
    rows: Vec<Try>,
}

impl World for Tries {
    type Event = Event;

    fn events() -> Vec<Event> {
        let faults = [Fault::Unreachable, Fault::Timeout, Fault::LateTimeout, Fault::Stall, Fault::ServerError];
        let mut events = vec![Event::ChangeCart, Event::Job, Event::Approve, Event::Cancel, Event::LoseStore];
        events.extend([Event::Webhook, Event::Pay("invalid", None), Event::Pay("invalid", Some(Fault::Timeout))]);
        for card in ["visa", "declined", "challenge"] {
            events.push(Event::Pay(card, None));
            events.extend(faults.map(|fault| Event::Pay(card, Some(fault))));
        }
        events
    }

    async fn new() -> Self {
        Self { payments: Payments::default(), engine: Engine::in_memory(), cents: 4200, rows: Vec::new() }
    }

    async fn apply(&mut self, event: Event) {
        let is_free = self.rows.iter().all(|row| row.end == Some(Charged::Unpaid));
        match event {
            Event::Pay(card, fault) if is_free => {
                self.rows.push(Try { number: self.rows.len(), card, cents: self.cents, end: None });
                self.payments.account().fault = fault;
                self.charge_open_try().await;
            }
            Event::Pay(..) => self.charge_open_try().await,
            Event::ChangeCart if is_free => self.cents += 100,
            Event::ChangeCart => {}
            Event::Job => {
                sleep(WAIT).await;
                self.charge_open_try().await;
            }
            Event::Approve => self.payments.account().settle(Charged::Paid),
            Event::Cancel => self.payments.account().settle(Charged::Unpaid),
            Event::Webhook => self.resolve_open_try().await,
            Event::LoseStore => self.engine = Engine::in_memory(),
        }
        let account = self.payments.account();
        for row in self.rows.iter().filter(|row| row.card != "invalid") {
            let charges: Vec<_> = account.charges.iter().filter(|charge| charge.number == row.number).collect();
            assert!(charges.len() <= 1, "a try was sent twice");
            assert!(row.end.is_none() || charges == [row], "a try has ended otherwise at the provider");
        }
    }

    async fn state(&self) -> String {
        let record = status(&self.engine, &identity("payments.charge", (1_u32, self.rows.len().max(1) - 1))).await;
        format!("{} {:?} {record} {:?}", self.cents, self.rows, self.payments.account())
    }

    async fn finish(mut self, returns: bool) {
        for event in [Event::Job, Event::Job, Event::Cancel, Event::Job] {
            self.apply(event).await;
        }
        assert!(self.rows.iter().all(|row| row.end.is_some()), "a try is still open");
        if returns {
            self.apply(Event::Pay("visa", None)).await;
            assert_eq!(self.paid(), [self.cents]);
        }
    }
}

impl Tries {
    async fn charge_open_try(&mut self) {
        let Some(row) = self.rows.iter_mut().find(|row| row.end.is_none()) else { return };
        match survive(&self.engine, self.payments.charge(1, row.number, row.card, row.cents)).await.expect("no crash") {
            Ok(end) => row.end = Some(end),
            Err(ShopError::Idem(error)) => assert_eq!(error.kind(), ErrorKind::InFlight),
            Err(_) => {}
        }
    }

    async fn resolve_open_try(&mut self) {
        let Some(row) = self.rows.iter().find(|row| row.end.is_none()) else { return };
        let Ok(Some(end)) = self.payments.find_charge(row.number) else { return };
        let identity = identity("payments.charge", (1_u32, row.number));
        if let Ok(InspectReply::Known(known)) = self.engine.inspect(&identity).await {
            self.engine.resolve(&identity, known.fence).completed(&end).await.expect("a reply");
        }
        self.charge_open_try().await;
    }

    /// Returns the amounts that the provider has charged.
    fn paid(&self) -> Vec<i64> {
        let account = self.payments.account();
        account.charges.iter().filter(|it| it.end == Some(Charged::Paid)).map(|it| it.cents).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_cart_can_change_after_a_lost_request_was_resent_and_declined() {
    let events =
        [Event::Pay("declined", Some(Fault::Timeout)), Event::Job, Event::ChangeCart, Event::Pay("visa", None)];
    assert_eq!(replay::<Tries>(&events).await.paid(), [4300]);
}

#[tokio::test(start_paused = true)]
async fn another_card_needs_no_wait_after_an_invalid_token_or_a_cancelled_challenge() {
    let [invalid, challenge, visa] = ["invalid", "challenge", "visa"].map(|card| Event::Pay(card, None));
    assert_eq!(replay::<Tries>(&[invalid, challenge, Event::Cancel, Event::Webhook, visa]).await.paid(), [4200]);
}
