//! Svix: a key belongs to a token and a URL. Duplicates wait, and only 2xx responses are stored, for 12 hours.

use std::time::Duration;

use axum::Router;
use http::request::Builder;
use http::{Request, StatusCode};
use idem::http::{Admission, IdempotencyLayer, Verdict};
use idem::{Engine, OnConflict, Policy};
use tokio::time::sleep;

use crate::direct::{app, call, counter};

const HOUR: Duration = Duration::from_hours(1);

fn idempotency(engine: &Engine) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, |request| {
        let token = blake3::hash(request.headers.get("authorization")?.as_bytes());
        Some((token.to_string(), request.uri.to_string()))
    })
    .name("api")
    .admit(|request, _| match request.headers.get("idempotency-key") {
        Some(key) if request.method == "POST" && request.headers.contains_key("authorization") => Admission::key(key),
        _ => Admission::pass(),
    })
    .compare_nothing()
    .verdict(|status| if status.is_success() { Verdict::Keep } else { Verdict::Reject })
    .policy(Policy::inherit().retention(12 * HOUR).on_conflict(OnConflict::Wait(Duration::from_secs(5))))
}

fn request(uri: &str, token: &str, key: &str) -> Builder {
    Request::post(uri).header("authorization", token).header("idempotency-key", key)
}

#[tokio::test(start_paused = true)]
async fn a_key_lasts_twelve_hours_for_one_token_and_url() {
    let app = counter().layer(idempotency(&Engine::in_memory()));
    let long = "k,".repeat(150);
    let requests = [("/a", "t", "1"), ("/b", "t", "1"), ("/a", "u", "1"), ("/a", "t", &long)];
    for (hours, body, first_run) in [(0, "x", 1), (11, "another body", 1), (2, "x", 5)] {
        sleep(hours * HOUR).await;
        for (run, (uri, token, key)) in (first_run..).zip(requests) {
            assert_eq!(call(&app, request(uri, token, key), body).await.text(), format!("{run}"));
        }
    }
}

#[tokio::test]
async fn anonymous_requests_other_methods_and_failures_run_every_time() {
    let layer = idempotency(&Engine::in_memory());
    let failing = app(|run| (StatusCode::BAD_REQUEST, run.to_string()));
    let cases: [(Router, fn() -> Builder); 3] = [
        (counter(), || Request::post("/").header("idempotency-key", "1")),
        (counter(), || request("/", "t", "1").method("PATCH")),
        (failing, || request("/", "t", "1")),
    ];
    for (app, request) in cases {
        let app = app.layer(layer.clone());
        for run in ["1", "2"] {
            assert_eq!(call(&app, request(), "").await.text(), run);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_duplicate_waits_for_the_response() {
    let slow = Router::new().fallback(async || {
        sleep(Duration::from_secs(1)).await;
        uuid::Uuid::new_v4().to_string()
    });
    let app = slow.layer(idempotency(&Engine::in_memory()));
    let (first, second) = tokio::join!(call(&app, request("/", "t", "1"), ""), call(&app, request("/", "t", "1"), ""));
    assert_eq!((second.status, second.body), (200, first.body));
}
