//! Requests in the format of each sender that the page on webhooks names, with invented values.
//!
//! Each function returns an event, its duplicate, and a distinct event that concerns the same object.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, request};
use serde_json::json;
use tower::ServiceExt as _;

pub(super) const PATH: &str = "/webhooks/billing";

pub(super) type Deliveries = [Request<Body>; 3];

fn post(content_type: &str) -> request::Builder {
    Request::post(PATH).header("content-type", content_type)
}

pub(super) fn stripe() -> Deliveries {
    [("evt_1", "invoice.finalized", 2), ("evt_1", "invoice.finalized", 1), ("evt_2", "invoice.paid", 1)].map(
        |(id, kind, pending)| {
            let invoice = json!({ "id": "in_1", "object": "invoice", "amount_due": 4200 });
            let event = json!({
                "id": id, "object": "event", "type": kind, "created": 1_800_000_000, "livemode": false,
                "pending_webhooks": pending, "data": { "object": invoice },
            });
            let request = post("application/json; charset=utf-8").header("stripe-signature", "t=1800000000,v1=00");
            request.body(event.to_string().into()).expect("a request")
        },
    )
}

pub(super) fn github() -> Deliveries {
    [(1, "opened"), (1, "opened"), (2, "closed")].map(|(delivery, action)| {
        let event = json!({
            "action": action, "issue": { "id": 11, "number": 7 }, "repository": { "id": 12 }, "sender": { "id": 13 },
        });
        let request = post("application/json")
            .header("x-github-delivery", format!("5b0e7c40-8f21-11f1-9d3a-00000000000{delivery}"))
            .header("x-github-event", "issues")
            .header("x-github-hook-id", 14)
            .header("x-hub-signature-256", "sha256=00");
        request.body(event.to_string().into()).expect("a request")
    })
}

/// Svix passes on its customer's payload, whose `id` here names an invoice.
pub(super) fn svix() -> Deliveries {
    [("msg_1", "invoice.created", 0), ("msg_1", "invoice.created", 5), ("msg_2", "invoice.paid", 9)].map(
        |(message, kind, seconds)| {
            let request = post("application/json")
                .header("svix-id", message)
                .header("svix-timestamp", 1_800_000_000 + seconds)
                .header("svix-signature", "v1,AA==");
            request.body(json!({ "id": "in_1", "type": kind }).to_string().into()).expect("a request")
        },
    )
}

/// Returns the status callbacks of one message.
pub(super) fn twilio() -> Deliveries {
    ["sent", "sent", "delivered"].map(|status| {
        let form = format!(
            "AccountSid=AC1&ApiVersion=2010-04-01&From=%2B15005550006&To=%2B15005550001&MessageSid=SM1&SmsSid=SM1\
             &MessageStatus={status}&SmsStatus={status}"
        );
        let request = post("application/x-www-form-urlencoded; charset=utf-8").header("x-twilio-signature", "AA==");
        request.body(form.into()).expect("a request")
    })
}

/// Sends each request, and asserts that it gets a 2xx. Returns the value of `count` after each one.
pub(super) async fn send(app: &Router, deliveries: Deliveries, count: impl Fn() -> usize) -> Vec<usize> {
    let mut counts = Vec::new();
    for request in deliveries {
        let Ok(response) = app.clone().oneshot(request).await;
        assert!(response.status().is_success(), "{response:?}");
        counts.push(count());
    }
    counts
}

pub(super) const PAGE: &str = include_str!("../../../docs/webhooks.md");

/// Asserts that the page's table has a row for `sender` with each of `parts`.
#[track_caller]
pub(super) fn assert_row(sender: &str, parts: &[&str]) {
    let row = PAGE.lines().find(|line| line.starts_with(&format!("| {sender}"))).expect(sender);
    for part in parts {
        assert!(row.contains(part), "{part} is not in {row}");
    }
}

/// Returns the listing of `page` that begins with `start`.
pub(super) fn listing(page: &'static str, start: &str) -> &'static str {
    let rest = &page[page.find(start).expect(start)..];
    rest.split_once("```").expect("the end of the listing").0
}
