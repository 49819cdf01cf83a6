//! Requests whose retries cannot finish, because a response was not stored or a step has different arguments.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::Router;
use axum::body::Body;
use futures_util::stream::iter;
use http::StatusCode;
use http_body_util::BodyExt as _;
use idem::http::Problem;
use idem::metrics::RESULTS_NOT_KEPT;
use idem::{Error, Policy, idempotent};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

use crate::direct::{app, call, post, shared, start};

/// Sends one request, and returns the number of results that were counted as not stored.
async fn not_kept(app: Router) -> u64 {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    drop(start(&app, post("/"), "").await.into_body().collect().await);
    let all = recorder.snapshotter().snapshot().into_vec().into_iter();
    let counts = all.filter_map(|(key, .., value)| match value {
        DebugValue::Counter(count) if key.key().name() == RESULTS_NOT_KEPT => Some(count),
        _ => None,
    });
    counts.reduce(|sum, count| sum + count).expect("the counter is registered")
}

fn large() -> Router {
    app(|_| vec![0_u8; 2 << 20])
}

fn events() -> Router {
    app(|_| ([("content-type", "text/event-stream")], "data: 1\n\n"))
}

#[tokio::test]
async fn a_response_that_cannot_be_stored_is_counted_once() {
    let broken = app(|_| Body::from_stream(iter([Ok("a"), Err("the stream broke")])));
    for app in [large(), events(), broken] {
        assert_eq!(not_kept(app.clone().layer(shared())).await, 1);
        assert_eq!(not_kept(app.layer(shared().name("inner")).layer(shared())).await, 1);
    }
}

#[tokio::test]
async fn a_response_that_is_stored_discarded_or_retryable_is_not_counted() {
    let discarding = || shared().policy(Policy::inherit().discard_result());
    let small = || app(|_| "small");
    for (index, app) in [
        small().layer(shared()),
        small().layer(shared().name("inner")).layer(shared()),
        app(|_| StatusCode::BAD_GATEWAY).layer(shared()),
        large().layer(discarding()),
        events().layer(discarding()),
        large().layer(discarding().name("inner")).layer(shared()),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(not_kept(app).await, 0, "{index}");
    }
}

enum ShipError {
    InvalidAddress,
    Idem(Error),
}

impl From<Error> for ShipError {
    fn from(error: Error) -> Self {
        Self::Idem(error)
    }
}

fn print_label(address: &str) -> Result<(), ShipError> {
    if address.is_empty() { Err(ShipError::InvalidAddress) } else { Ok(()) }
}

#[idempotent(name = "labels.print", key = order)]
async fn plain_step(order: u64, address: &str) -> Result<(), ShipError> {
    print_label(address)
}

#[idempotent(name = "labels.reprint", key = order, reject = |error| matches!(error, ShipError::InvalidAddress))]
async fn rejecting_step(order: u64, address: &str) -> Result<(), ShipError> {
    print_label(address)
}

/// Reads an address that is corrected after the first attempt.
#[idempotent(name = "orders.ship", key = order, skip(reads))]
async fn ship(order: u64, rejects: bool, reads: &AtomicUsize) -> Result<(), ShipError> {
    let address = if reads.fetch_add(1, SeqCst) == 0 { "" } else { "1 Main Street" };
    if rejects { rejecting_step(order, address).await } else { plain_step(order, address).await }
}

fn shipping(rejects: bool) -> Router {
    let reads = Arc::new(AtomicUsize::new(0));
    let handler = async move || match ship(7, rejects, &reads).await {
        Ok(()) => Ok(StatusCode::OK),
        Err(ShipError::InvalidAddress) => Ok(StatusCode::BAD_REQUEST),
        Err(ShipError::Idem(error)) => Err(Problem::from(error)),
    };
    Router::new().fallback(handler).layer(shared())
}

#[tokio::test]
async fn the_mismatch_of_a_step_tells_the_client_that_a_step_may_be_at_fault() {
    let app = shipping(false);
    assert_eq!(call(&app, post("/"), "").await.status, 400);
    let retry = call(&app, post("/"), "").await;
    retry.assert_problem(422, "mismatch");
    assert!(retry.text().contains("a step in the service may be at fault"), "{retry:?}");
    assert!(!retry.text().contains("address"), "the names of the arguments are for the log: {retry:?}");
}

#[tokio::test]
async fn a_step_that_rejects_its_error_accepts_corrected_arguments() {
    let app = shipping(true);
    assert_eq!(call(&app, post("/"), "").await.status, 400);
    assert_eq!(call(&app, post("/"), "").await.status, 200);
}
