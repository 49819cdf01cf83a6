//! Middleware between a layer and its clone.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn, map_request};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use http::StatusCode;
use idem::http::{IdempotencyLayer, Verdict};
use idem::{Attempt, Engine, OnCrash, Policy};
use tokio::time::{sleep, timeout};

use crate::direct::{call, counter, post, shared};
use crate::support::on_both;

const MINUTE: Duration = Duration::from_mins(1);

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

/// Responds with the status in the header `deny`, like a permission check or a load shedder.
async fn gate(request: Request, next: Next) -> Response {
    match request.headers().get("deny") {
        Some(status) => StatusCode::from_bytes(status.as_bytes()).expect("a status").into_response(),
        None => next.run(request).await,
    }
}

async fn assert_denied(app: &Router, status: u16) {
    assert_eq!(call(app, post("/").header("deny", status), "").await.status, status);
}

#[tokio::test]
async fn middleware_runs_for_every_duplicate_whatever_it_returned_before() {
    let settings: [fn(IdempotencyLayer) -> IdempotencyLayer; 3] = [
        |layer| layer.policy(Policy::inherit().on_crash(OnCrash::Refuse)),
        |layer| layer.verdict(|_| Verdict::Keep),
        |layer| layer.omit_headers(|_| true),
    ];
    on_both(async |engine| {
        for (at, set) in settings.into_iter().enumerate() {
            for before in [None, Some(403), Some(503)] {
                let outer = IdempotencyLayer::new(&engine, |_| Some("acme")).name(format!("{at} {before:?}"));
                let app = counter().layer(set(outer.clone())).layer(from_fn(gate)).layer(outer);
                if let Some(status) = before {
                    assert_denied(&app, status).await;
                }
                for _ in 0..3 {
                    assert_eq!(call(&app, post("/"), "").await.text(), "1");
                    assert_denied(&app, 403).await;
                }
            }
        }
    })
    .await;
}

/// Fails in the first `failures` runs, and responds with the number of the run and its downstream key.
fn flaky(failures: usize) -> Router {
    crate::direct::app(move |run| {
        let status = if run <= failures { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
        (status, [("run", run)], Attempt::current().downstream_key("bank"))
    })
}

#[tokio::test]
async fn a_response_of_the_middleware_does_not_change_the_downstream_key() {
    let outer = shared().name("pay");
    let app = flaky(1).layer(outer.clone().verdict(Into::into)).layer(from_fn(gate)).layer(outer);
    let failed = call(&app, post("/"), "").await;
    assert_denied(&app, 503).await;
    assert_eq!(call(&app, post("/"), "").await.text(), failed.text());
}

/// 37d4830 kept the record of a clone where the outer layer alone keeps it.
#[tokio::test]
async fn a_failed_request_of_37d4830_keeps_its_downstream_key() {
    let handler = flaky(2);
    let outer = shared().name("pay");
    let failed = call(&handler.clone().layer(outer.clone()), post("/"), "").await;
    let rewrite = async |request: Request| request.map(|_| axum::body::Body::from("rewritten"));
    let app = handler.layer(outer.clone().verdict(Into::into)).layer(map_request(rewrite));
    let app = app.layer(from_fn(gate)).layer(outer);
    for (status, run) in [(502, "2"), (200, "3"), (200, "3")] {
        let retry = call(&app, post("/"), "").await;
        assert_eq!((retry.status, retry.header("run"), retry.text()), (status, Some(run), failed.text()));
        assert_denied(&app, 403).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_crashed_request_of_37d4830_is_still_refused() {
    for is_limited in [false, true] {
        let engine = Engine::in_memory();
        let outer = IdempotencyLayer::shared(&engine).name("pay");
        let old = Router::new().fallback(std::future::pending::<()>).layer(outer.clone().cancel_on_disconnect());
        timeout(MINUTE, call(&old, post("/"), "")).await.expect_err("it hangs");
        sleep(MINUTE).await;
        let inner = outer.clone().policy(Policy::inherit().on_crash(OnCrash::Refuse));
        let app = flaky(0).layer(inner).layer(from_fn(gate)).layer(outer);
        if is_limited {
            assert_denied(&app, 429).await;
        }
        for _ in 0..2 {
            call(&app, post("/"), "").await.assert_problem(409, "unknown_outcome");
        }
        let (identity, known) = engine.unresolved("pay", Duration::ZERO).await.unwrap().remove(0);
        engine.resolve(&identity, known.fence).run_again().await.unwrap();
        for _ in 0..2 {
            let retry = call(&app, post("/"), "").await;
            assert_eq!((retry.header("run"), retry.text()), (Some("1"), &*identity.downstream_key("bank")));
        }
    }
}
