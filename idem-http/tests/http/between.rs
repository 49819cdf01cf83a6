//! Middleware between two layers that use one record.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use http::StatusCode;
use idem::http::IdempotencyLayer;
use idem::{Engine, OnCrash, Policy};
use tokio::time::{sleep, timeout};

use crate::direct::{call, post};

const MINUTE: Duration = Duration::from_secs(60);

/// A rate limit, a timeout and a panic handler.
async fn middleware(request: Request, next: Next) -> Response {
    if request.headers().contains_key("limited") {
        return StatusCode::TOO_MANY_REQUESTS.into_response();
    }
    match timeout(MINUTE, AssertUnwindSafe(next.run(request)).catch_unwind()).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        Err(_) => StatusCode::REQUEST_TIMEOUT.into_response(),
    }
}

/// Returns an application whose handler is slow or panics on its first run.
fn app(engine: &Engine, panics: bool) -> Router {
    let runs = Arc::new(AtomicU32::new(1));
    let handler = move || async move {
        let run = runs.fetch_add(1, Relaxed);
        if run == 1 {
            assert!(!panics);
            sleep(2 * MINUTE).await;
        }
        run.to_string()
    };
    let outer = IdempotencyLayer::shared(engine).name("pay");
    let inner = outer.clone().policy(Policy::inherit().on_crash(OnCrash::Refuse));
    Router::new().fallback(handler).layer(inner).layer(from_fn(middleware)).layer(outer)
}

#[tokio::test(start_paused = true)]
async fn a_handler_outlives_a_timeout_and_its_response_is_stored() {
    let app = app(&Engine::in_memory(), false);
    assert_eq!(call(&app, post("/"), "").await.status, 408);
    call(&app, post("/"), "").await.assert_problem(409, "conflict");
    sleep(2 * MINUTE).await;
    assert_eq!(call(&app, post("/"), "").await.text(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_caught_panic_stays_a_crash_even_if_middleware_refuses_a_retry() {
    for is_limited in [false, true] {
        let engine = Engine::in_memory();
        let app = app(&engine, true);
        assert_eq!(call(&app, post("/"), "").await.status, 500);
        sleep(MINUTE).await;
        if is_limited {
            assert_eq!(call(&app, post("/").header("limited", "1"), "").await.status, 429);
        }
        call(&app, post("/"), "").await.assert_problem(409, "unknown_outcome");
        let (identity, known) = engine.unresolved("pay", Duration::ZERO).await.unwrap().remove(0);
        engine.resolve(&identity, known.fence).run_again().await.unwrap();
        assert_eq!(call(&app, post("/"), "").await.text(), "2");
    }
}
