//! The shop's routes. Add your own authentication, and verify the webhook's signature.
//! Check who owns an order in the handler, because a replay skips the checkout itself.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post, put};
use axum::{Json, Router};
use serde::Deserialize;

use super::db::{Order, Return};
use super::error::ShopError;
use super::payment::{Refund, RefundStatus};
use super::provider::{Endpoint, Fault};
use super::refunds::Requested;
use super::shop::{Receipt, Shop};

/// How long an unpaid order holds its stock.
pub(crate) const HOLD: Duration = Duration::from_mins(30);

pub(crate) fn router(shop: Shop) -> Router {
    Router::new()
        .route("/orders", post(create_order))
        .route("/orders/{order}", get(show_order))
        .route("/orders/{order}/total", put(change_total))
        .route("/orders/{order}/checkout", post(checkout))
        .route("/orders/{order}/return", get(after_challenge))
        .route("/orders/{order}/refunds", get(show_refunds))
        .route("/orders/{order}/refunds/{number}", put(refund))
        .route("/webhooks/provider", post(on_event))
        .route("/mock/approve/{reference}", post(approve))
        .route("/mock/refunds/{refund}", put(advance_refund))
        .route("/mock/faults", post(inject_fault))
        .with_state(shop)
}

#[derive(Deserialize)]
struct Amount {
    /// Unsigned, so that a negative amount is a bad request.
    cents: u32,
}

#[derive(Deserialize)]
struct Purchase {
    card: String,
    /// The total that the page shows.
    cents: i64,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Event {
    Payment { order: String },
    Refund { payment: String },
}

async fn create_order(
    State(shop): State<Shop>,
    Json(amount): Json<Amount>,
) -> Result<String, ShopError> {
    shop.create_order(amount.cents.into()).await
}

async fn show_order(
    State(shop): State<Shop>,
    Path(order): Path<String>,
) -> Result<Json<Order>, ShopError> {
    shop.db.order(&order).await.map(Json)
}

async fn change_total(
    State(shop): State<Shop>,
    Path(order): Path<String>,
    Json(amount): Json<Amount>,
) -> Result<(), ShopError> {
    shop.change_total(&order, amount.cents.into()).await
}

/// axum drops this handler if the customer hangs up, so all work is in `checkout`.
async fn checkout(
    State(shop): State<Shop>,
    Path(order): Path<String>,
    Json(Purchase { card, cents }): Json<Purchase>,
) -> Result<Json<Receipt>, ShopError> {
    shop.checkout(&order, &card, cents).await.map(Json)
}

/// The page to which the customer's bank sends them after a challenge.
async fn after_challenge(
    State(shop): State<Shop>,
    Path(order): Path<String>,
) -> Result<Json<Order>, ShopError> {
    shop.settle(&order, HOLD).await?;
    shop.db.order(&order).await.map(Json)
}

async fn show_refunds(
    State(shop): State<Shop>,
    Path(order): Path<String>,
) -> Result<Json<Vec<Refund>>, ShopError> {
    shop.db.refunds(&order).await.map(Json)
}

/// Responds with 202, because the refund can still fail.
async fn refund(
    State(shop): State<Shop>,
    Path((order, number)): Path<(String, i32)>,
    Json(amount): Json<Amount>,
) -> Result<(StatusCode, Json<Requested>), ShopError> {
    let payment = shop.db.order(&order).await?.payment.ok_or(ShopError::Refused)?;
    let row = Return { payment, number, cents: amount.cents.into() };
    let requested = shop.refund_return(&row).await?;
    Ok((StatusCode::ACCEPTED, Json(requested)))
}

/// Events arrive late, twice and out of order, so this uses only their IDs. After an
/// error, the provider delivers the event again.
async fn on_event(
    State(shop): State<Shop>,
    Json(event): Json<Event>,
) -> Result<(), ShopError> {
    let result = match event {
        Event::Payment { order } => shop.settle(&order, HOLD).await,
        Event::Refund { payment } => shop.sync_refunds(&payment).await,
    };
    match result {
        // Another application uses the same account at the provider.
        Err(ShopError::NotFound) => Ok(()),
        result => result,
    }
}

/// Plays the customer's bank. `reference` is a challenge's number or a payment's ID.
async fn approve(State(shop): State<Shop>, Path(reference): Path<String>) {
    let mut account = shop.provider.account();
    account.approve(&format!("/mock/approve/{reference}"));
    account.approve(&reference);
}

/// Plays the bank that receives a refund.
async fn advance_refund(
    State(shop): State<Shop>,
    Path(refund): Path<String>,
    Json(status): Json<RefundStatus>,
) {
    shop.provider.account().advance_refund(&refund, status);
}

async fn inject_fault(
    State(shop): State<Shop>,
    Json((endpoint, fault)): Json<(Endpoint, Fault)>,
) {
    shop.provider.account().faults.insert(endpoint, fault);
}
