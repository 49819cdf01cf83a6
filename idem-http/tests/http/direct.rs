//! Calls a router without a socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use http::request::Builder;
use http_body_util::BodyExt as _;
use idem::Engine;
use idem::http::IdempotencyLayer;
use tower::ServiceExt as _;

use crate::support::Answer;

pub(crate) const KEY: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";
pub(crate) const JSON: &str = "application/json";
pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

pub(crate) fn shared() -> IdempotencyLayer {
    IdempotencyLayer::shared(&Engine::in_memory()).name("http")
}

/// Responds to every request with `respond(number of this run)`.
pub(crate) fn app<R: IntoResponse>(respond: impl Fn(usize) -> R + Clone + Send + Sync + 'static) -> Router {
    let runs = Arc::new(AtomicUsize::new(0));
    Router::new().fallback(move || std::future::ready(respond(runs.fetch_add(1, SeqCst) + 1).into_response()))
}

pub(crate) fn counter() -> Router {
    app(|run| run.to_string())
}

pub(crate) fn post(uri: &str) -> Builder {
    http::Request::post(uri).header("idempotency-key", KEY)
}

pub(crate) fn typed(content_type: &str) -> Builder {
    post("/").header("content-type", content_type)
}

pub(crate) async fn start(app: &Router, request: Builder, body: impl Into<Body>) -> http::Response<Body> {
    app.clone().oneshot(request.body(body.into()).expect("a request")).await.expect("infallible")
}

pub(crate) async fn call(app: &Router, request: Builder, body: impl Into<Body>) -> Answer {
    let (head, body) = start(app, request, body).await.into_parts();
    Answer {
        status: head.status.as_u16(),
        headers: head.headers,
        body: body.collect().await.expect("a body").to_bytes(),
    }
}

/// Whether `layer` treats the second request as a duplicate of the first.
pub(crate) async fn matches(layer: IdempotencyLayer, [first, second]: [(Builder, impl Into<Body>); 2]) -> bool {
    let app = counter().layer(layer);
    assert_eq!(call(&app, first.0, first.1).await.status, 200);
    let second = call(&app, second.0, second.1).await;
    assert!(second.is_replay() || second.status == 422, "{second:?}");
    second.is_replay()
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime").block_on(future)
}
