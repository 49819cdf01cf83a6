//! The shop's routes. Add your own authentication, and verify the webhook's signature.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use serde::Deserialize;

use super::db::Order;
use super::error::ShopError;
use super::provider::{Endpoint, Fault, Refund};
use super::shop::{Receipt, Shop};

/// How long an unpaid order holds its stock.
pub(crate) const HOLD: Duration = Duration::from_secs(30 * 60);

pub(crate) fn router(shop: Shop) -> Router {
    Router::new()
        .route("/orders", post(create_order))
        .route("/orders/{order}", get(show_order))
        .route("/orders/{order}/total", put(discount))
        .route("/orders/{order}/checkout", post(checkout))
        .route("/orders/{order}/refunds/{number}", put(refund))
        .route("/webhooks/provider", post(on_event))
        .route("/mock/approve/{reference}", post(approve))
        .route("/mock/faults", post(inject_fault))
        .with_state(shop)
}

#[derive(Deserialize)]
struct Amount {
    cents: u64,
}

#[derive(Deserialize)]
struct Card {
    card: String,
}

#[derive(Deserialize)]
struct Event {
    order: String,
}

async fn create_order(State(shop): State<Shop>, Json(amount): Json<Amount>) -> String {
    shop.db.create_order(amount.cents).await
}

async fn show_order(
    State(shop): State<Shop>,
    Path(order): Path<String>,
) -> Result<Json<Order>, ShopError> {
    shop.db.order(&order).await.map(Json)
}

async fn discount(
    State(shop): State<Shop>,
    Path(order): Path<String>,
    Json(amount): Json<Amount>,
) -> Result<(), ShopError> {
    shop.db.discount(&order, amount.cents).await
}

/// axum drops this handler if the customer hangs up, so all work is in `checkout`.
async fn checkout(
    State(shop): State<Shop>,
    Path(order): Path<String>,
    Json(Card { card }): Json<Card>,
) -> Result<Json<Receipt>, ShopError> {
    shop.checkout(&order, &card).await.map(Json)
}

async fn refund(
    State(shop): State<Shop>,
    Path((order, number)): Path<(String, u32)>,
    Json(amount): Json<Amount>,
) -> Result<Json<Refund>, ShopError> {
    let payment = shop.db.order(&order).await?.payment.ok_or(ShopError::Refused)?;
    shop.refund(&payment, number, amount.cents).await.map(Json)
}

/// Events arrive late, twice and out of order, so this uses only the order's ID.
async fn on_event(
    State(shop): State<Shop>,
    Json(event): Json<Event>,
) -> Result<(), ShopError> {
    shop.settle(&event.order, HOLD).await
}

/// Plays the customer's bank. `reference` is a challenge's number or a payment's ID.
async fn approve(State(shop): State<Shop>, Path(reference): Path<String>) {
    let mut account = shop.provider.account();
    account.approve(&format!("/mock/approve/{reference}"));
    account.approve(&reference);
}

async fn inject_fault(
    State(shop): State<Shop>,
    Json((endpoint, fault)): Json<(Endpoint, Fault)>,
) {
    shop.provider.account().faults.insert(endpoint, fault);
}
