//! A charge in a single request, its variants and some mistakes. `tests/api/documents.rs` checks that the manual's route and
//! consumer have the same options.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use idem::http::{IdempotencyLayer, Problem, Verdict};
use idem::queue::Rules;
use idem::{Attempt, Engine, OnCrash, Policy, ProviderReply, idempotent};
use serde::{Deserialize, Serialize};

use super::provider::{PayError, Provider};

/// How a request reaches the payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Function,
    /// A route behind the layer, whose handler calls the provider itself.
    Layer,
    /// A route whose handler calls the function.
    Handler,
    Consumer,
    ConsumerWithDefaultRules,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    AtMostOnce,
    Lookup,
    ProviderKey,
    LookupAndProviderKey,
    // The others are mistakes.
    BlockingWhenUnreachable,
    ConstantKey,
    KeyPerAttempt,
    KeyPerRejection,
    LookupComparingTheCard,
    LookupAfterCrashesOnly,
    RefusingCrashesOnly,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) id: String,
    pub(super) card: String,
    pub(super) cents: u64,
}

#[derive(Clone)]
pub(super) struct Payments {
    pub(super) provider: Arc<Provider>,
    pub(super) settling_time: Duration,
    protection: Protection,
}

impl Payments {
    pub(super) fn new(protection: Protection) -> Self {
        Self { provider: Arc::default(), settling_time: Duration::ZERO, protection }
    }

    pub(super) async fn pay(&self, Order { id, card, cents }: Order) -> Result<String, PayError> {
        match self.protection {
            Protection::AtMostOnce => self.at_most_once(&id, &card, cents).await,
            Protection::Lookup | Protection::LookupAndProviderKey => self.with_lookup(&id, &card, cents).await,
            Protection::BlockingWhenUnreachable => self.blocking_when_unreachable(&id, &card).await,
            Protection::LookupComparingTheCard => self.comparing_the_card(&id, &card).await,
            Protection::LookupAfterCrashesOnly => self.after_crashes_only(&id, &card).await,
            _ => self.with_key(&id, &card, cents).await,
        }
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        skip(card),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, PayError::Declined | PayError::Unreachable),
        detach,
    )]
    async fn at_most_once(&self, order: &str, card: &str, cents: u64) -> Result<String, PayError> {
        self.send(card).await
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        skip(card),
        retention = "30d",
        at_most_once,
        recover = self.find_charge(order),
        recover_after = "at once",
        reject = |error| matches!(error, PayError::Declined | PayError::Unreachable),
        detach,
    )]
    async fn with_lookup(&self, order: &str, card: &str, cents: u64) -> Result<String, PayError> {
        self.send(card).await
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        skip(card),
        retention = "30d",
        reject = |error| matches!(error, PayError::Declined | PayError::Unreachable),
        detach,
    )]
    async fn with_key(&self, order: &str, card: &str, cents: u64) -> Result<String, PayError> {
        self.send(card).await
    }

    #[idempotent(name = "payments.charge", key = order, skip(card), at_most_once, reject = |error| *error == PayError::Declined)]
    async fn blocking_when_unreachable(&self, order: &str, card: &str) -> Result<String, PayError> {
        self.send(card).await
    }

    #[idempotent(
        name = "payments.charge", key = order, at_most_once,
        recover = self.find_charge(order), recover_after = "at once",
        reject = |error| matches!(error, PayError::Declined | PayError::Unreachable),
    )]
    async fn comparing_the_card(&self, order: &str, card: &str) -> Result<String, PayError> {
        self.send(card).await
    }

    #[idempotent(
        name = "payments.charge", key = order, skip(card),
        recover = self.find_charge(order), recover_after = "at once", unknown = |_| false,
    )]
    async fn after_crashes_only(&self, order: &str, card: &str) -> Result<String, PayError> {
        self.send(card).await
    }

    async fn find_charge(&self, order: &str) -> Result<Option<String>, PayError> {
        if let Some(receipt) = self.search(order).await? {
            return Ok(Some(receipt));
        }
        // The earlier request may still be in progress, or not be searchable yet.
        tokio::time::sleep(self.settling_time).await;
        self.search(order).await
    }

    async fn search(&self, _order: &str) -> Result<Option<String>, PayError> {
        tokio::task::yield_now().await;
        Ok(self.provider.receipt())
    }

    async fn send(&self, card: &str) -> Result<String, PayError> {
        let attempt = Attempt::current();
        let request = |key| self.provider.charge(Some(key), card);
        match self.protection {
            Protection::ProviderKey | Protection::LookupAndProviderKey => {
                attempt.with_stable_provider_key("production/charge", request, classify).await
            }
            Protection::KeyPerRejection => {
                let classify = |error: &_| match error {
                    PayError::Unreachable => ProviderReply::Declined,
                    other => classify(other),
                };
                attempt.with_stable_provider_key("charge", request, classify).await
            }
            Protection::ConstantKey => request(attempt.downstream_key("charge")).await,
            Protection::KeyPerAttempt => request(attempt.downstream_key(&attempt.number().to_string())).await,
            _ => self.provider.charge(None, card).await,
        }
    }

    pub(super) fn route(&self, engine: &Engine, form: Form) -> Router {
        if form != Form::Layer {
            let handler = async |State(payments): State<Self>, Json(order)| payments.pay(order).await;
            return Router::new().route("/", post(handler)).with_state(self.clone());
        }
        let layer = IdempotencyLayer::shared(engine).name("payments.charge");
        let by_amount = |layer: IdempotencyLayer| {
            layer.compare_with(|_, body| serde_json::from_slice(body).ok().map(|order: Order| order.cents))
        };
        let layer = match self.protection {
            Protection::AtMostOnce => for_payments(layer),
            Protection::RefusingCrashesOnly => by_amount(layer).policy(Policy::inherit().on_crash(OnCrash::Refuse)),
            _ => by_amount(layer),
        };
        let handler = async |State(payments): State<Self>, Json(order): Json<Order>| payments.send(&order.card).await;
        Router::new().route("/", post(handler).route_layer(layer)).with_state(self.clone())
    }
}

/// This provider's errors do not tell a saved failure from a timeout, so its key also changes after a lost request.
pub(super) fn classify(error: &PayError) -> ProviderReply {
    match error {
        PayError::Declined => ProviderReply::Declined,
        PayError::Provider => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    }
}

fn for_payments(layer: IdempotencyLayer) -> IdempotencyLayer {
    let month = Duration::from_hours(30 * 24);
    layer.policy(Policy::inherit().at_most_once().retention(month))
}

impl IntoResponse for PayError {
    fn into_response(self) -> Response {
        match self {
            Self::Declined => StatusCode::PAYMENT_REQUIRED.into_response(),
            Self::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, Extension(Verdict::Reject)).into_response(),
            Self::Provider => StatusCode::BAD_GATEWAY.into_response(),
            Self::AfterCharge => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
            Self::Idem(error) => Problem::from(error).into_response(),
            Self::BeforeCharge(error) => {
                let problem = Problem::from(error);
                (Extension(Verdict::Reject), problem).into_response()
            }
        }
    }
}

pub(super) fn rules() -> Rules<PayError> {
    Rules::new()
        .permanent(|error| matches!(error, PayError::Declined))
        .transient(|error| matches!(error, PayError::Unreachable))
}

#[tokio::test(start_paused = true)]
async fn a_conflict_blocks_the_routes_key_unless_it_comes_before_the_charge() {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use tower::ServiceExt as _;

    type Convert = fn(idem::Error) -> PayError;

    #[idempotent(name = "mail.receipt", key = order)]
    async fn mail_receipt(order: u32) -> Result<(), idem::Error> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    idem::test_engine!();
    // How the handler converts the conflict, whether that comes after the charge, and the statuses of both requests.
    let cases: [(Convert, bool, [u16; 2]); 3] = [
        (PayError::from, true, [409, 409]),
        (|_| PayError::AfterCharge, true, [500, 409]),
        (PayError::BeforeCharge, false, [409, 200]),
    ];
    for (order, (convert, charges_first, expected)) in (0..).zip(cases) {
        let charges = Arc::new(AtomicU32::new(0));
        let handler = async move |State(charges): State<Arc<AtomicU32>>| {
            charges.fetch_add(charges_first.into(), SeqCst);
            mail_receipt(order).await.map_err(convert)?;
            charges.fetch_add((!charges_first).into(), SeqCst);
            Ok::<_, PayError>(())
        };
        let layer = for_payments(IdempotencyLayer::shared(&Engine::current()).name("payments.charge"));
        let app = Router::new().route("/", post(handler).route_layer(layer)).with_state(Arc::clone(&charges));
        let pay = async |after| {
            tokio::time::sleep(Duration::from_millis(after)).await;
            let request = axum::http::Request::post("/").header("idempotency-key", format!("{order:016}"));
            let Ok(response) = app.clone().oneshot(request.body(String::new()).unwrap()).await;
            response.status().as_u16()
        };
        let (mailed_by_webhook, first, retry) = tokio::join!(mail_receipt(order), pay(100), pay(2000));
        mailed_by_webhook.unwrap();
        assert_eq!(([first, retry], charges.load(SeqCst)), (expected, 1));
    }
}
