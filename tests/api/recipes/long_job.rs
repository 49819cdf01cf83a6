//! A long job with a status endpoint.

include!("../../../examples/recipes/long_job.rs");

use std::time::Duration;

use axum::body::to_bytes;
use axum::http::{Method, Request};
use axum::response::Response;
use idem::Attempt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tower::ServiceExt as _;

/// Returns a name that includes the attempt. It takes ten minutes.
async fn build_export(tenant: u64, query: &str) -> anyhow::Result<String> {
    let attempt = Attempt::current().number();
    sleep(Duration::from_mins(10)).await;
    Ok(format!("/{tenant}/{query}/{attempt}"))
}

thread_local! {
    static FIRST_SIGNED: Instant = Instant::now();
}

/// Returns a link that expires within an hour. Its hours count from the first link.
async fn sign_link(object: &str) -> anyhow::Result<String> {
    let hour = FIRST_SIGNED.with(Instant::elapsed).as_secs() / 3600;
    Ok(format!("{object}?expires={}h", hour + 1))
}

async fn send(method: Method, tenant: u64, query: &str) -> Response {
    let builder = Request::builder().method(method).uri("/exports/a").extension(Tenant(tenant));
    let request = builder.body(query.to_owned()).expect("a request");
    exports().oneshot(request).await.expect("a response")
}

async fn submit(tenant: u64, query: &str) -> StatusCode {
    send(Method::POST, tenant, query).await.status()
}

async fn poll(tenant: u64) -> Value {
    let response = send(Method::GET, tenant, "").await;
    assert_eq!(response.status(), StatusCode::OK);
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
    serde_json::from_slice(&body).expect("JSON")
}

async fn final_status(tenant: u64) -> Value {
    for _ in 0..1000 {
        let job = poll(tenant).await;
        if job["status"] != "running" {
            return job;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("the job is still running");
}

#[tokio::test(start_paused = true)]
async fn a_job_is_running_as_soon_as_it_is_accepted() {
    idem::test_engine!();
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(poll(7).await, json!({"status": "running"}));
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_is_accepted_and_starts_no_second_job() {
    idem::test_engine!();
    for _ in 0..2 {
        assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    }
    let done = json!({"status": "done", "url": "/7/orders/1?expires=1h"});
    assert_eq!(final_status(7).await, done);
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(poll(7).await, done);
}

#[tokio::test(start_paused = true)]
async fn a_later_poll_gets_a_fresh_link_to_the_same_export() {
    idem::test_engine!();
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(final_status(7).await["url"], "/7/orders/1?expires=1h");
    sleep(Duration::from_hours(2 * 24)).await;
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(poll(7).await["url"], "/7/orders/1?expires=49h");
}

#[tokio::test(start_paused = true)]
async fn a_key_cannot_be_reused_for_another_query() {
    idem::test_engine!();
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(submit(7, "users").await, StatusCode::UNPROCESSABLE_ENTITY);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_key_is_not_found() {
    idem::test_engine!();
    assert_eq!(send(Method::GET, 7, "").await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn tenants_do_not_share_jobs() {
    idem::test_engine!();
    assert_eq!(submit(7, "orders").await, StatusCode::ACCEPTED);
    assert_eq!(send(Method::GET, 8, "").await.status(), StatusCode::NOT_FOUND);
    assert_eq!(submit(8, "users").await, StatusCode::ACCEPTED);
    assert_eq!(final_status(8).await, json!({"status": "done", "url": "/8/users/1?expires=1h"}));
}

#[tokio::test(start_paused = true)]
async fn a_job_is_not_accepted_during_a_shutdown() {
    idem::test_engine!();
    Engine::current().shutdown(Duration::from_secs(1)).await;
    assert_eq!(submit(7, "orders").await, StatusCode::SERVICE_UNAVAILABLE);
}
