//! A program written for 8e63eae. It names the public paths that this release added.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::{Router, routing::post};
use idem::http::IdempotencyLayer;
use idem::{Engine, PostgresStore};
use tower::ServiceExt as _;

const _: fn(&sqlx::PgPool) -> idem::postgres::PostgresStore = |pool| PostgresStore::new(pool);
const _: fn(IdempotencyLayer) -> IdempotencyLayer = IdempotencyLayer::store_event_streams;

/// Later releases hide this method from their documentation, so `cargo-semver-checks` no longer protects it.
const _: () = _ = idem::RedisStore::record;

#[tokio::test]
async fn a_retry_receives_the_events_of_the_first_request() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let answer =
        async || ([("content-type", "text/event-stream")], format!("data: {}\n\n", RUNS.fetch_add(1, Relaxed)));
    let layer = IdempotencyLayer::shared(&Engine::in_memory()).store_event_streams();
    let app = Router::new().route("/answers", post(answer)).layer(layer);
    for _ in 0..2 {
        let request = Request::post("/answers").header("idempotency-key", "0123456789abcdef");
        let Ok(response) = app.clone().oneshot(request.body(Body::empty()).unwrap()).await;
        assert_eq!(to_bytes(response.into_body(), usize::MAX).await.unwrap(), "data: 0\n\n");
    }
    assert_eq!(RUNS.load(Relaxed), 1);
}
