//! The axum example has a timeout on each side of its layer.

#[path = "../../../examples/axum_service/service.rs"]
mod example;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{Request, StatusCode};
use futures_util::stream;
use idem::Engine;
use tokio::time::timeout;
use tower::ServiceExt as _;

async fn post(engine: &Engine, path: &str, body: Body) -> StatusCode {
    let request = Request::post(path)
        .header("authorization", "Bearer token-of-acme")
        .header("content-type", "application/json")
        .header("idempotency-key", "k");
    let response = example::router(engine, Arc::default()).oneshot(request.body(body).expect("a request"));
    let Ok(response) = timeout(Duration::from_secs(20), response).await.expect("a response");
    response.status()
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_ends() {
    for path in ["/orders", "/pickups"] {
        let body = Body::from_stream(stream::pending::<std::io::Result<Bytes>>());
        assert_eq!(post(&Engine::in_memory(), path, body).await, 504);
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_handler_ends() {
    let engine = Engine::in_memory();
    let parcel = format!(r#"{{"grams": {}}}"#, example::HANGING_GRAMS);
    assert_eq!(post(&engine, "/orders", parcel.into()).await, 504);
    assert_eq!(engine.shutdown(Duration::from_secs(1)).await, 0);
}
