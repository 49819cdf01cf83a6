//! Real senders on the queued recipe, with the handler that its README adds for an ID in a header or for a form.

use std::cell::RefCell;

use axum::http::HeaderMap;
use axum::routing::{MethodRouter, post};
use axum::{Form, Json, Router};

use super::super::senders::{self, Deliveries, PATH};
use super::*;

async fn receive_with_id(
    state: State<(Events, TaskTracker)>,
    headers: HeaderMap,
    Json(body): Json<serde_json::Value>,
) -> StatusCode {
    let Some(Ok(id)) = headers.get("x-github-delivery").map(|id| id.to_str()) else {
        return StatusCode::BAD_REQUEST;
    };
    let event = serde_json::json!({ "id": id, "body": body });
    receive(state, event.to_string().into()).await
}

async fn receive_form(state: State<(Events, TaskTracker)>, Form(body): Form<HashMap<String, String>>) -> StatusCode {
    let id = format!("{} {}", body["MessageSid"], body["MessageStatus"]);
    let event = serde_json::json!({ "id": id, "body": body });
    receive(state, event.to_string().into()).await
}

/// Sends the deliveries to `handler`, checks that two are applied, and returns the three entries of the queue.
async fn queue(handler: MethodRouter<(Events, TaskTracker)>, deliveries: Deliveries) -> Vec<serde_json::Value> {
    idem::test_engine!();
    let server = RedisServer::start().expect("a server");
    let client = Client::open(server.url()).expect("a URL");
    let events = open_events(client.clone()).await.expect("a publisher");
    let app = Router::new().route(PATH, handler).with_state((events.clone(), TaskTracker::new()));
    senders::send(&app, deliveries, || 0).await;
    deliver(&events, "last").await;

    let entries = RefCell::new(Vec::new());
    let handler = json(|entry: serde_json::Value| {
        entries.borrow_mut().push(entry.clone());
        process(serde_json::from_value(entry).expect("an event with an `id`"))
    });
    let connection = client.get_multiplexed_async_connection().await.expect("a connection");
    let source = RedisStreams::new(connection, STREAM, "billing").await.expect("a source");
    let consuming = Box::pin(Consumer::new(source).concurrency(1).run(handler, applied("last")));
    timeout(LIMIT, consuming).await.expect("every entry is handled").expect("the consumer stops");

    let mut entries = entries.take();
    entries.pop();
    let id = |index: usize| entries[index]["id"].as_str().expect("an ID");
    assert_eq!(downstream::take("apply_event"), [id(0), id(2), "last"]);
    entries
}

#[tokio::test]
async fn an_id_in_the_body_needs_no_change() {
    assert_eq!(queue(post(receive), senders::stripe()).await[2]["type"], "invoice.paid");
}

#[tokio::test]
async fn an_id_in_a_header_is_queued_with_its_body() {
    let listing = senders::listing(include_str!("../../../../examples/recipes/README.md"), "async fn receive_with_id(");
    assert!(include_str!("formats.rs").contains(listing), "{listing}");
    assert_eq!(queue(post(receive_with_id), senders::github()).await[2]["body"]["action"], "closed");
}

#[tokio::test]
async fn the_headers_id_prevails_over_that_of_an_object_in_the_body() {
    // This stands in for changing the header's name in the listing.
    let deliveries = senders::svix().map(|mut request| {
        let id = request.headers()["svix-id"].clone();
        request.headers_mut().insert("x-github-delivery", id);
        request
    });
    assert_eq!(queue(post(receive_with_id), deliveries).await[2]["body"]["type"], "invoice.paid");
}

#[tokio::test]
async fn a_request_without_the_header_is_refused() {
    let server = RedisServer::start().unwrap();
    let events = open_events(Client::open(server.url()).unwrap()).await.unwrap();
    let status = receive_with_id(state(&events), HeaderMap::new(), Json(serde_json::json!({ "id": "in_1" }))).await;
    assert_eq!((status, stream_length(&server)), (StatusCode::BAD_REQUEST, 0));
}

#[tokio::test]
async fn a_form_is_queued_as_json() {
    assert_eq!(queue(post(receive_form), senders::twilio()).await[2]["body"]["To"], "+15005550001");
}
