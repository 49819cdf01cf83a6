//! Two ways to make a route safe to repeat. `POST /orders` has the layer: its handler runs once per `Idempotency-Key`.
//! `POST /pickups` calls an annotated function: only that step runs once, and the handler runs for each request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use idem::http::{ClientKey, IdempotencyLayer, KeyHeader, Problem, Replayed};
use idem::{Engine, Outcome, idempotent};
use serde::{Deserialize, Serialize};
use tokio::time::{error::Elapsed, sleep, timeout};

/// The weight for which an order or a booking never finishes.
pub(crate) const HANGING_GRAMS: u64 = 1300;

/// Returns how long the shop takes to place an order or to book a courier.
fn latency(grams: u64) -> Duration {
    if grams == HANGING_GRAMS { Duration::from_hours(1) } else { Duration::from_millis(100) }
}

/// What happens outside of idem.
#[derive(Debug, Default)]
pub(crate) struct Shop {
    orders: AtomicU64,
    pickups: AtomicU64,
}

impl Shop {
    async fn call_courier(&self, grams: u64) -> u64 {
        let number = self.pickups.fetch_add(1, SeqCst) + 1;
        sleep(latency(grams)).await;
        number
    }
}

#[derive(Debug, Clone)]
struct Tenant(String);

pub(crate) fn router(engine: &Engine, shop: Arc<Shop>) -> Router {
    let idempotency = IdempotencyLayer::new(engine, |request| Some(request.extensions.get::<Tenant>()?.0.clone()));
    let orders = post(place_order)
        .route_layer(from_fn_with_state(Duration::from_secs(10), time_limit)) // ends a hung handler
        .layer(idempotency.name("orders.place").required());
    Router::new()
        .route("/orders", orders)
        .route("/pickups", post(post_pickup))
        .route_layer(from_fn(authenticate))
        .route_layer(from_fn_with_state(Duration::from_secs(15), time_limit)) // ends a stalled upload
        .with_state(shop)
}

async fn time_limit(State(limit): State<Duration>, request: Request, next: Next) -> Result<Response, StatusCode> {
    timeout(limit, next.run(request)).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
}

/// A client may choose its key, but not its tenant, which comes from its credentials. Replace this with your own check.
async fn authenticate(mut request: Request, next: Next) -> Response {
    let token = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let Some(tenant) = token.and_then(|token| token.strip_prefix("Bearer token-of-")).map(str::to_owned) else {
        return StatusCode::UNAUTHORIZED.into_response();
    };
    request.extensions_mut().insert(Tenant(tenant));
    next.run(request).await
}

#[derive(Debug, Serialize, Deserialize)]
struct Parcel {
    grams: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Receipt {
    number: u64,
    grams: u64,
}

async fn place_order(
    State(shop): State<Arc<Shop>>,
    Json(Parcel { grams }): Json<Parcel>,
) -> (StatusCode, Json<Receipt>) {
    sleep(latency(grams)).await;
    (StatusCode::CREATED, Json(Receipt { number: shop.orders.fetch_add(1, SeqCst) + 1, grams }))
}

#[derive(Debug, thiserror::Error)]
enum BookingError {
    #[error("the courier did not respond")]
    Timeout(#[from] Elapsed),
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

// After a timeout or a crash, the courier may have the booking, so `at_most_once` blocks the key. If the courier can be
// queried, add `recover`, with a `recover_after` that outlasts its slowest request. axum drops the handler of a client
// that disconnects, so `detach` finishes the booking, and the client's retry gets its receipt.
#[idempotent(
    name = "pickups.book",
    scope = tenant,
    key = idempotency_key,
    skip(shop),
    at_most_once,
    detach,
)]
async fn book_pickup(
    shop: Arc<Shop>,
    tenant: String,
    idempotency_key: ClientKey,
    parcel: Parcel,
) -> Result<Outcome<Receipt>, BookingError> {
    let number = timeout(Duration::from_secs(1), shop.call_courier(parcel.grams)).await?;
    Ok(Receipt { number, grams: parcel.grams }.into())
}

async fn post_pickup(
    State(shop): State<Arc<Shop>>,
    Extension(Tenant(tenant)): Extension<Tenant>,
    KeyHeader(key): KeyHeader,
    Json(parcel): Json<Parcel>,
) -> Result<(Replayed, Json<Receipt>), BookingError> {
    let receipt = book_pickup(shop, tenant, key, parcel).await?;
    Ok((Replayed(receipt.is_replayed()), Json(receipt.into_inner())))
}

impl IntoResponse for BookingError {
    fn into_response(self) -> Response {
        match self {
            Self::Timeout(_) => (StatusCode::GATEWAY_TIMEOUT, self.to_string()).into_response(),
            Self::Idem(error) => Problem::from(error).into_response(),
        }
    }
}

#[tokio::test]
async fn a_retry_books_no_second_pickup() -> anyhow::Result<()> {
    idem::test_engine!(); // an in-memory engine for this test
    let shop = Arc::new(Shop::default());
    for _ in 0..2 {
        let key = ClientKey::from("pickup-1");
        book_pickup(Arc::clone(&shop), "acme".to_owned(), key, Parcel { grams: 4200 }).await?;
    }
    assert_eq!(shop.pickups.load(SeqCst), 1);
    Ok(())
}
