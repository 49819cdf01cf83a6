//! Plays some unlucky customers through the shop's routes, and prints what they see.

use anyhow::Context as _;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, header};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::routes::{HOLD, router};
use super::shop::Shop;

pub(crate) async fn play(shop: &Shop) -> anyhow::Result<()> {
    let order = play_payments(shop).await?;
    play_refunds(shop, &order).await?;

    let charges = shop.provider.account().charges().count();
    let receipts = shop.mailer.count().await;
    println!("{charges} charges, {receipts} receipts");
    let shipments = shop.db.shipments().await?;
    let stock = shop.db.stock().await?;
    println!("The database has {shipments} shipments, and {stock} in stock");
    Ok(())
}

/// Returns the last order, which is paid.
async fn play_payments(shop: &Shop) -> anyhow::Result<Customer<'_>> {
    println!("A challenge, another card, and then the challenge is approved");
    let order = Customer::order(shop).await?;
    order.pay("challenge").await?;
    order.pay("visa").await?;
    send(shop, Method::POST, "/mock/approve/1", json!({})).await?;
    order.pay("visa").await?;

    println!("A 500 without a charge, and then a coupon");
    let order = Customer::order(shop).await?;
    send(shop, Method::POST, "/mock/faults", json!(["Confirm", "ServerError"])).await?;
    order.pay("visa").await?;
    order.change_total(3900).await?;
    order.pay("visa").await?;

    println!("The cart changes during a challenge, which is then approved");
    let order = Customer::order(shop).await?;
    let response = order.pay("challenge").await?;
    order.change_total(5000).await?;
    let challenge = response.rsplit(' ').next().unwrap_or_default();
    send(shop, Method::POST, challenge, json!({})).await?;
    order.send(Method::GET, "return", json!({})).await?;
    let paid = shop.db.order(&order.order).await?.paid_cents.unwrap_or_default();
    println!("  the approval pays {paid} cents");
    order.pay("visa").await?;
    notify(shop, json!({ "type": "payment", "order": order.order })).await?;
    notify(shop, json!({ "type": "payment", "order": "of-another-shop" })).await?;
    order.change_total(6000).await?;

    println!("A timeout after the charge, and the customer never returns");
    let order = Customer::order(shop).await?;
    send(shop, Method::POST, "/mock/faults", json!(["Confirm", "LateTimeout"])).await?;
    order.pay("visa").await?;
    shop.settle_orders(HOLD).await?;
    let paid = shop.db.order(&order.order).await?.paid_cents.unwrap_or_default();
    println!("  the job marks {paid} cents as paid");
    Ok(order)
}

async fn play_refunds(shop: &Shop, order: &Customer<'_>) -> anyhow::Result<()> {
    let payment = shop.db.order(&order.order).await?.payment.context("no payment")?;
    let event = json!({ "type": "refund", "payment": payment });

    println!("The provider is unreachable, so the job makes the refund");
    send(shop, Method::POST, "/mock/faults", json!(["Refund", "Unreachable"])).await?;
    order.refund(1, 1000).await?;
    shop.refund_open_returns().await?;
    order.print_refunds().await?;

    println!("The customer's bank returns that refund");
    let refund = shop.db.refunds(&order.order).await?.pop().context("no refund")?;
    let path = format!("/mock/refunds/{}", refund.id);
    send(shop, Method::PUT, &path, json!("failed")).await?;
    notify(shop, event.clone()).await?;
    order.print_refunds().await?;

    println!("A second refund times out, so retries must wait for five minutes");
    send(shop, Method::POST, "/mock/faults", json!(["Refund", "LateTimeout"])).await?;
    order.refund(2, 1200).await?;
    order.refund(2, 1200).await?;

    println!("The provider's webhook shows that it was made");
    notify(shop, event).await?;
    order.print_refunds().await
}

struct Customer<'a> {
    shop: &'a Shop,
    order: String,
}

impl<'a> Customer<'a> {
    async fn order(shop: &'a Shop) -> anyhow::Result<Self> {
        let total = json!({ "cents": 4200 });
        let (_, order) = send(shop, Method::POST, "/orders", total).await?;
        Ok(Self { shop, order })
    }

    async fn pay(&self, card: &str) -> anyhow::Result<String> {
        let cents = self.shop.db.order(&self.order).await?.cents;
        let purchase = json!({ "card": card, "cents": cents });
        let response = self.send(Method::POST, "checkout", purchase).await?;
        println!("  pay with {card}: {response}");
        Ok(response)
    }

    async fn change_total(&self, cents: i64) -> anyhow::Result<()> {
        let response = self.send(Method::PUT, "total", json!({ "cents": cents })).await?;
        println!("  change the total to {cents} cents: {}", response.trim_end());
        Ok(())
    }

    async fn refund(&self, number: i32, cents: i64) -> anyhow::Result<()> {
        let path = format!("refunds/{number}");
        let response = self.send(Method::PUT, &path, json!({ "cents": cents })).await?;
        println!("  refund {cents} cents: {response}");
        Ok(())
    }

    async fn print_refunds(&self) -> anyhow::Result<()> {
        for refund in self.shop.db.refunds(&self.order).await? {
            println!("  in the books: {} cents, {:?}", refund.cents, refund.status);
        }
        Ok(())
    }

    /// Sends a request about the order, and summarizes the response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Value,
    ) -> anyhow::Result<String> {
        let path = format!("/orders/{}/{path}", self.order);
        let (status, text) = send(self.shop, method, &path, body).await?;
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        Ok(match (json["cents"].as_i64(), json["title"].as_str()) {
            (Some(cents), _) => format!("{status} {cents} cents"),
            (None, title) => format!("{status} {}", title.unwrap_or(&text)),
        })
    }
}

/// Delivers one of the provider's webhooks.
async fn notify(shop: &Shop, event: Value) -> anyhow::Result<()> {
    let (status, text) = send(shop, Method::POST, "/webhooks/provider", event).await?;
    anyhow::ensure!(status == 200, "the webhook failed: {status} {text}");
    Ok(())
}

async fn send(
    shop: &Shop,
    method: Method,
    path: &str,
    body: Value,
) -> anyhow::Result<(u16, String)> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header(header::CONTENT_TYPE, "application/json");
    let request = request.body(Body::from(body.to_string()))?;
    let response = router(shop.clone()).oneshot(request).await?;
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), usize::MAX).await?;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
