//! A simulated customer who pays for one order, and the invariants that must hold for that customer.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures_util::FutureExt as _;
use idem::admin::{AmendReply, Expected, InspectReply, Key};
use idem::queue::{Disposition, History, Rules};
use idem::{Engine, ErrorKind, Identity};
use tower::ServiceExt as _;

use super::payments::{self, Form, Order, Payments, Protection};
use super::provider::{Event, PayError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Card {
    Same,
    Another,
}

pub(super) type Step = (Event, Card);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    ChargedTwice,
    /// A good card does not pay, although the provider is healthy.
    Stuck,
    BlockedWithoutDoubt,
    /// The customer's answer contradicts the provider's books.
    WrongAnswer,
    DeclineRetried,
}

/// What the customer learns from one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Paid,
    Declined,
    /// The key is blocked.
    Blocked,
    /// idem asks for a retry, as it does until a crashed attempt's lease has expired.
    Later,
    Indefinite,
}

pub(super) struct Customer {
    engine: Engine,
    form: Form,
    protection: Protection,
    payments: Payments,
    route: Option<Router>,
    order: String,
    card: u32,
    /// The history of the consumer's current message.
    history: History,
}

impl Customer {
    pub(super) fn new(engine: &Engine, form: Form, protection: Protection, order: String) -> Self {
        let payments = Payments::new(protection);
        let route = matches!(form, Form::Layer | Form::Handler).then(|| payments.route(engine, form));
        Self { engine: engine.clone(), form, protection, payments, route, order, card: 0, history: History::default() }
    }

    /// Sends one request per step, and then pays with the provider healthy. Returns whether the last step reached the
    /// provider.
    pub(super) async fn play(mut self, steps: &[Step]) -> Result<bool, Violation> {
        let provider = self.payments.provider.clone();
        let mut last = Answer::Declined;
        let mut is_patient = true;
        let mut reached_provider = false;
        for &(event, card) in steps {
            if card == Card::Another {
                is_patient &= matches!(last, Answer::Paid | Answer::Declined);
                self.change_card();
            }
            let before = provider.requests();
            provider.expect([event]);
            last = self.pay().await?;
            reached_provider = provider.requests() > before;
        }
        provider.expect([]);

        let has_only_key =
            matches!(self.protection, Protection::ProviderKey | Protection::ConstantKey | Protection::KeyPerRejection);
        if has_only_key && !matches!(last, Answer::Paid | Answer::Declined) {
            self.pay().await?;
        }
        self.change_card();
        let mut answer = self.pay().await?;
        if answer == Answer::Blocked && !self.has_lookup() {
            if !provider.has_caused_doubt() {
                return Err(Violation::BlockedWithoutDoubt);
            }
            // The operator checks with the provider, and frees the key unless there is a charge.
            if provider.charges() == 1 {
                return Ok(reached_provider);
            }
            self.forget().await;
            answer = self.pay().await?;
        }
        // A provider refuses another card under a key that is in doubt, so only a patient client is sure to get
        // through.
        if answer == Answer::Paid || (has_only_key && !is_patient) {
            Ok(reached_provider)
        } else {
            Err(Violation::Stuck)
        }
    }

    fn has_lookup(&self) -> bool {
        matches!(self.protection, Protection::Lookup | Protection::LookupAndProviderKey)
    }

    fn change_card(&mut self) {
        self.card += 1;
        self.history = History::default();
    }

    /// Does what `idem forget` does.
    async fn forget(&self) {
        let identity = Identity::new("payments.charge", None, &Key::of(&self.order).expect("a key"));
        let Ok(InspectReply::Known(known)) = self.engine.inspect(&identity).await else { panic!("no record") };
        let reply = self.engine.amend(&identity, Expected::of(&known)).forget().await;
        assert!(matches!(reply, Ok(AmendReply::Amended(_))), "{reply:?}");
    }

    /// Sends the current request, waiting while idem asks for that, and checks the answer against the provider's books.
    async fn pay(&mut self) -> Result<Answer, Violation> {
        let mut answer = Answer::Later;
        for _ in 0..100 {
            let sending = AssertUnwindSafe(idem::with_engine(self.engine.clone(), Box::pin(self.send())));
            answer = sending.catch_unwind().await.unwrap_or(Ok(Answer::Indefinite))?;
            // On a slow machine, a lookup can use up its lease, and the next call repeats it.
            if answer != Answer::Later && !(answer == Answer::Blocked && self.has_lookup()) {
                break;
            }
            tokio::time::sleep(self.engine.policy().get_lease() + Duration::from_millis(10)).await;
        }
        match (answer, self.payments.provider.charges()) {
            // A decline after a charge means that a good card would have been charged again.
            (_, 2..) | (Answer::Declined, 1) => Err(Violation::ChargedTwice),
            (Answer::Paid, 0) => Err(Violation::WrongAnswer),
            _ => Ok(answer),
        }
    }

    async fn send(&mut self) -> Result<Answer, Violation> {
        let order = Order { id: self.order.clone(), card: format!("card-{}", self.card), cents: 4200 };
        if let Some(route) = &self.route {
            return Ok(self.post(route.clone(), &order).await);
        }
        let result = self.payments.pay(order).await;
        let answer = match &result {
            Ok(_) => Answer::Paid,
            Err(PayError::Declined) => Answer::Declined,
            Err(PayError::Idem(error)) if error.kind() == ErrorKind::UnknownOutcome => Answer::Blocked,
            Err(PayError::Idem(error)) if error.is_retryable() => Answer::Later,
            Err(_) => Answer::Indefinite,
        };
        let rules = match self.form {
            Form::Consumer => payments::rules(),
            Form::ConsumerWithDefaultRules => Rules::new(),
            _ => return Ok(answer),
        };
        match (rules.decide(&result, &mut self.history), answer) {
            (Disposition::Retry(_), Answer::Declined) => Err(Violation::DeclineRetried),
            (Disposition::Ack, Answer::Paid)
            | (Disposition::DeadLetter(_), Answer::Declined | Answer::Blocked)
            | (Disposition::Retry(_), Answer::Later | Answer::Indefinite) => Ok(answer),
            // The message is gone before the payment has a definite answer.
            _ => Err(Violation::Stuck),
        }
    }

    async fn post(&self, route: Router, order: &Order) -> Answer {
        let request =
            Request::post("/").header("idempotency-key", &self.order).header("content-type", "application/json");
        let request = request.body(Body::from(serde_json::to_vec(order).expect("JSON"))).expect("a request");
        let (head, body) = route.oneshot(request).await.expect("infallible").into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("a body");
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        match head.status.as_u16() {
            200 => Answer::Paid,
            402 => Answer::Declined,
            _ if problem["retryable"] == true => Answer::Later,
            409 => Answer::Blocked,
            // The layer compares the card, and reports a mismatch before it reports a blocked key.
            422 if self.form == Form::Layer && self.protection != Protection::ProviderKey => {
                self.behind_mismatch().await
            }
            _ => Answer::Indefinite,
        }
    }

    async fn behind_mismatch(&self) -> Answer {
        let identity = Identity::new("payments.charge", None, &Key::of(&self.order).expect("a key"));
        let Ok(InspectReply::Known(known)) = self.engine.inspect(&identity).await else { return Answer::Later };
        match Expected::of(&known) {
            Expected::InFlight(_) => Answer::Later,
            Expected::Unknown(_) => Answer::Blocked,
            Expected::Completed(_) => Answer::Paid,
            _ => Answer::Indefinite,
        }
    }
}
