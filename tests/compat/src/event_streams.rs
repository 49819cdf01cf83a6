//! Server-sent events, which 8e63eae can store with `store_event_streams`.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Response;
use axum::{Router, routing::post};
use futures_util::{StreamExt as _, stream};
use idem::http::IdempotencyLayer;
use idem::{Engine, Policy};
use tower::ServiceExt as _;

use crate::stack::{request, scoped_by};

/// Returns stacks of layers, outermost first.
fn stacks(engine: &Engine) -> Vec<(&'static str, Vec<IdempotencyLayer>)> {
    let [tenant, user] = ["x-tenant", "x-user"].map(|header| scoped_by(engine, header).name("POST/answers"));
    let storing = tenant.clone().store_event_streams();
    vec![
        ("stored", vec![storing.clone()]),
        ("without-the-option", vec![tenant.clone()]),
        ("too-large", vec![storing.clone().policy(Policy::inherit().max_result(16))]),
        ("set-by-a-clone", vec![tenant.clone(), storing.clone()]),
        ("set-by-an-inner-record", vec![tenant, user.clone().store_event_streams()]),
        ("inherited", vec![storing, user]),
    ]
}

/// Streams three events with a pause before each. The second one differs for every execution.
async fn events() -> Response<Body> {
    let stamp = crate::keys::stamp().expect("a stamp");
    let events = [": comment\n\n".to_owned(), format!("id: 1\ndata: {stamp}\n\n"), "event: done\ndata: é\n\n".into()];
    let events = stream::iter(events).then(async |event| {
        tokio::time::sleep(Duration::from_millis(5)).await;
        Ok::<_, Infallible>(event)
    });
    let response = Response::builder().header("content-type", "text/event-stream");
    response.body(Body::from_stream(events)).expect("a response")
}

/// Reads one stream through each stack, and describes the responses.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let mut responses = Vec::new();
    for (case, layers) in stacks(engine) {
        let route = layers.into_iter().rfold(post(events), |route, layer| route.layer(layer));
        let request = request("/answers").header("idempotency-key", case).body(Body::from("{}")).expect("a request");
        let Ok(response) = Router::new().route("/answers", route).oneshot(request).await;
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("a body");
        // Only the type of a problem is frozen, not its wording.
        let json = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
        let body = json["type"].as_str().map_or_else(|| body.escape_ascii().to_string(), str::to_owned);
        let headers = ["idempotent-replayed", "content-type"].map(|name| parts.headers.get(name));
        let headers = headers.map(|value| value.map_or("", |value| value.to_str().expect("ASCII")));
        responses.push(format!("{case}: {} [{}] {body}", parts.status.as_u16(), headers.join(" | ")));
    }
    responses
}
