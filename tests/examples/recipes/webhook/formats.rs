//! The senders that the page sends to the `webhook` preset, or to the listing for a sender that disconnects.

use axum::extract::State;
use axum::http::HeaderName;
use axum::{Extension, Form};
use idem::{OnOutage, Policy, idempotent};
use tokio_util::task::TaskTracker;

use super::*;
use crate::senders::{self, PAGE, PATH};

fn handled() -> usize {
    downstream::peek("handle_event").len()
}

#[tokio::test]
async fn svixs_events_are_handled_once_each() {
    senders::assert_row("Svix", &["`svix-id`", "(#an-id-in-a-header)"]);
    let app = webhooks(&Engine::in_memory());
    assert_eq!(senders::send(&app, senders::svix(), handled).await, [1, 1, 2]);
}

#[tokio::test]
async fn githubs_events_are_handled_once_each() {
    senders::assert_row("GitHub", &["`x-github-delivery`", "`application/json`", "(#an-id-in-a-header)"]);
    assert!(PAGE.contains(r#"`.header(HeaderName::from_static("x-github-delivery"))`"#));
    let layer = IdempotencyLayer::shared(&Engine::in_memory())
        .name("webhooks.billing")
        .webhook()
        .header(HeaderName::from_static("x-github-delivery"))
        .policy(Policy::inherit().on_outage(OnOutage::RunUnprotected));
    let app = Router::new().route(PATH, post(handle_event)).route_layer(layer).route_layer(from_fn(verify_signature));
    assert_eq!(senders::send(&app, senders::github(), handled).await, [1, 1, 2]);
}

#[derive(Clone)]
struct User {
    id: u64,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    message_sid: String,
    message_status: String,
}

async fn process(user: u64, event: Event) -> anyhow::Result<()> {
    record_status(user, &event.message_sid, &event.message_status).await
}

#[idempotent(
    name = "sms.status",
    scope = user,
    key = (message, status),
    skip_all,
    policy = Policy::inherit().on_outage(OnOutage::RunUnprotected),
    wait = "1m",
)]
async fn record_status(user: u64, message: &str, status: &str) -> anyhow::Result<()> {
    downstream::request("handle_event", status.to_owned()).await.map(drop)
}

async fn webhook(
    State(tasks): State<TaskTracker>,
    Extension(user): Extension<User>, // from your authentication
    Form(event): Form<Event>,
) -> StatusCode {
    let task = tasks.spawn(async move {
        let result = process(user.id, event).await; // your calls and other work
        result.inspect_err(|error| tracing::error!("a webhook failed: {error:#}"))
    });
    match task.await {
        Ok(Ok(())) => StatusCode::OK,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[tokio::test]
async fn twilios_events_are_handled_once_each() {
    senders::assert_row("Twilio", &["`MessageSid`", "`MessageStatus`", "`Form`", "(#when-the-sender-disconnects)"]);
    let with_form = senders::listing(PAGE, "async fn webhook(").replace("Json", "Form");
    assert!(include_str!("formats.rs").contains(&with_form), "{with_form}");
    idem::test_engine!();
    let app = Router::new().route(PATH, post(webhook)).layer(Extension(User { id: 7 })).with_state(TaskTracker::new());
    assert_eq!(senders::send(&app, senders::twilio(), handled).await, [1, 1, 2]);
}
