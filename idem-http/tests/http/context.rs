//! What a handler sees after its response has started, its client has gone, or a timeout has expired.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::{Extension, Router};
use futures_util::StreamExt as _;
use futures_util::stream::iter;
use http::{Response, StatusCode};
use idem::http::Verdict;
use idem::{OnCrash, Policy, idempotent};
use tokio::time::{sleep, timeout};
use tower::{BoxError, ServiceBuilder, ServiceExt as _};
use tower_http::timeout::TimeoutLayer;

use crate::direct::{app, call, post, shared};
use crate::support::LONG;

const SECOND: Duration = Duration::from_secs(1);
const REFUSE: Policy = Policy::inherit().on_crash(OnCrash::Refuse);

tokio::task_local! {
    static TENANT: &'static str;
}

#[idempotent(name = "line", key = number)]
async fn line(number: u8) -> Result<String, idem::Error> {
    Ok(number.to_string())
}

#[tokio::test(start_paused = true)]
async fn a_streamed_body_has_the_engine() {
    let lines = || {
        Body::from_stream(iter(1..=3).then(async |number| {
            sleep(SECOND).await;
            line(number).await
        }))
    };
    for (status, content_type) in [(200, "text/plain"), (200, "text/event-stream"), (500, "text/plain")] {
        let app = app(move |_| (StatusCode::from_u16(status).unwrap(), [("content-type", content_type)], lines()));
        for (policy, request) in [(REFUSE, post("/")), (REFUSE.max_result(1), post("/")), (REFUSE, Request::post("/"))]
        {
            assert_eq!(call(&app.clone().layer(shared().policy(policy)), request, "").await.text(), "123");
        }
    }
}

/// Has its side effect, waits, and then calls `read`.
fn charging(read: fn() -> &'static str) -> (Router, Arc<AtomicU32>) {
    let charges = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&charges);
    let handler = move || async move {
        counter.fetch_add(1, SeqCst);
        sleep(2 * SECOND).await;
        read()
    };
    (Router::new().fallback(handler), charges)
}

async fn as_tenant(request: Request, next: Next) -> axum::response::Response {
    TENANT.scope("acme", next.run(request)).await
}

fn limit(status: u16) -> TimeoutLayer {
    TimeoutLayer::with_status_code(StatusCode::from_u16(status).expect("a status"), SECOND)
}

#[tokio::test(start_paused = true)]
async fn a_named_task_local_outlives_the_client() {
    let (app, charges) = charging(|| TENANT.get());
    let app = app.layer(shared().task_local(&TENANT)).layer(from_fn(as_tenant));
    timeout(SECOND, call(&app, post("/"), "")).await.expect_err("the client gives up");
    sleep(2 * LONG).await;
    assert_eq!((call(&app, post("/"), "").await.text(), charges.load(SeqCst)), ("acme", 1));
}

#[tokio::test(start_paused = true)]
async fn any_panic_after_a_handler_has_moved_blocks_the_key() {
    let hidden = || TENANT.try_with(|tenant| *tenant).unwrap_or_else(|_| panic!("failed to send a flash message"));
    for read in [|| TENANT.get(), || TENANT.try_with(|tenant| *tenant).expect("a tenant"), hidden] {
        let (app, charges) = charging(read);
        let app = app.layer(shared()).layer(from_fn(as_tenant));
        timeout(SECOND, call(&app, post("/"), "")).await.expect_err("the client gives up");
        sleep(2 * LONG).await;
        call(&app, post("/"), "").await.assert_problem(409, "unknown_outcome");
        assert_eq!(charges.load(SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_original_task_remains_a_crash() {
    for (app, charges) in [charging(|| panic!("a bug")), charging(|| TENANT.get())] {
        let app = app.layer(shared());
        for run in 1..=2 {
            let app = app.clone();
            let _ = tokio::spawn(async move { call(&app, post("/"), "").await }).await;
            sleep(2 * LONG).await;
            assert_eq!(charges.load(SeqCst), run);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_between_layers_treats_task_locals_alike() {
    for is_named in [false, true] {
        let (app, charges) = charging(|| TENANT.get());
        let outer = shared();
        let inner = outer.clone().verdict(Into::into);
        let inner = if is_named { inner.task_local(&TENANT) } else { inner };
        let app = app.layer(inner).layer(from_fn(as_tenant)).layer(limit(408)).layer(outer);
        assert_eq!(call(&app, post("/"), "").await.status, 408);
        sleep(2 * LONG).await;
        assert_eq!(
            (call(&app, post("/"), "").await.status, charges.load(SeqCst)),
            (if is_named { 200 } else { 409 }, 1)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_inner_timeout_follows_the_crash_policy() {
    for status in [408, 504] {
        let rejecting = shared().policy(REFUSE).verdict(|_| Verdict::Reject);
        for (layer, retry, runs) in [(shared().policy(REFUSE), 409, 1), (rejecting, 409, 1), (shared(), status, 2)] {
            let (app, charges) = charging(|| "done");
            let app = app.layer(limit(status)).layer(layer);
            assert_eq!(call(&app, post("/"), "").await.status, status);
            assert_eq!((call(&app, post("/"), "").await.status, charges.load(SeqCst)), (retry, runs));
        }
    }
    let harmless = app(|run| (StatusCode::GATEWAY_TIMEOUT, Extension(Verdict::Release), run.to_string()));
    let harmless = harmless.layer(shared().policy(REFUSE));
    for run in ["1", "2"] {
        assert_eq!(call(&harmless, post("/"), "").await.text(), run);
    }
}

#[tokio::test(start_paused = true)]
async fn of_service_errors_only_a_timeout_blocks_the_key() {
    for (delay, is_blocked) in [(LONG, true), (Duration::ZERO, false)] {
        let service =
            ServiceBuilder::new().layer(shared().policy(REFUSE)).timeout(SECOND).service_fn(move |_| async move {
                sleep(delay).await;
                Err::<Response<Body>, BoxError>("overloaded".into())
            });
        let request = || post("/").body(Body::empty()).unwrap();
        service.clone().oneshot(request()).await.expect_err("it fails");
        assert_eq!(service.oneshot(request()).await.is_ok_and(|problem| problem.status() == 409), is_blocked);
    }
}
