//! A long job with a status endpoint.

use axum::{Extension, Json, Router, extract::Path, http::StatusCode, routing::post};
use idem::admin::{InspectReply, Key, State, Status};
use idem::{Engine, ErrorKind, Identity, idempotent};
use tokio::sync::oneshot;

#[derive(Clone)]
struct Tenant(u64); // inserted by your authentication layer

#[derive(serde::Serialize)]
#[serde(tag = "status", rename_all = "snake_case")]
enum Job {
    Running,
    Done { url: String },
    Failed,
}

fn exports() -> Router {
    Router::new().route("/exports/{key}", post(start).get(status))
}

#[idempotent(
    name = "exports.build",
    scope = tenant,
    key = key,
    skip(started),
    retention = "7d",
)]
async fn export(tenant: u64, key: String, query: String, started: oneshot::Sender<()>) -> anyhow::Result<String> {
    let _ = started.send(()); // the client may have disconnected
    let object = build_export(tenant, &query).await; // your code, which returns its name
    object.inspect_err(|error| eprintln!("export {key:?} failed: {error}"))
}

async fn start(Extension(Tenant(tenant)): Extension<Tenant>, Path(key): Path<String>, query: String) -> StatusCode {
    let (started, has_started) = oneshot::channel();
    let call = tokio::spawn(export(tenant, key, query, started));
    if has_started.await.is_ok() {
        return StatusCode::ACCEPTED;
    }
    // The call has ended without running the job.
    match call.await {
        Ok(Ok(_)) => StatusCode::ACCEPTED, // a duplicate of a finished job
        Ok(Err(error)) => match error.downcast_ref().map(idem::Error::kind) {
            Some(ErrorKind::InFlight) => StatusCode::ACCEPTED,
            Some(ErrorKind::Mismatch) => StatusCode::UNPROCESSABLE_ENTITY,
            Some(ErrorKind::InvalidKey) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        },
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

async fn status(
    Extension(Tenant(tenant)): Extension<Tenant>,
    Path(key): Path<String>,
) -> Result<Json<Job>, StatusCode> {
    match find_job(tenant, &key).await {
        Ok(Some(job)) => Ok(Json(job)),
        Ok(None) => Err(StatusCode::NOT_FOUND),
        Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}

async fn find_job(tenant: u64, key: &str) -> anyhow::Result<Option<Job>> {
    let scope = Key::of(&tenant)?;
    let Ok(key) = Key::of(key) else { return Ok(None) };
    let identity = Identity::new("exports.build", Some(&scope), &key);
    let reading = Engine::current().read(&identity).await?;
    let InspectReply::Known(known) = reading.reply else { return Ok(None) };
    let state = reading.record.map(|record| record.state);
    let job = match (known.status, state) {
        (Status::InFlight { .. }, _) => Job::Running,
        (_, Some(State::Completed(result))) => {
            let object: String = result.decode()?;
            let url = sign_link(&object).await?; // your code
            Job::Done { url }
        }
        _ => Job::Failed, // it returned an error or crashed
    };
    Ok(Some(job))
}

// The rest tests the recipe.

use std::time::Duration;

use axum::body::to_bytes;
use axum::http::{Method, Request};
use axum::response::Response;
use idem::Attempt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tower::ServiceExt as _;

/// Returns a name that includes the attempt. It takes ten minutes, except for the query `small`.
async fn build_export(tenant: u64, query: &str) -> anyhow::Result<String> {
    let attempt = Attempt::current().number();
    let seconds = if query == "small" { 20 } else { 600 };
    sleep(Duration::from_secs(seconds)).await;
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
    sleep(Duration::from_secs(48 * 3600)).await;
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

/// Starts an export every five minutes. Once an hour, a client repeats its `POST` while the export runs.
pub(super) async fn traffic(minute: u32, query: &str) {
    if !minute.is_multiple_of(5) {
        return;
    }
    let tenant = minute.into();
    assert_eq!(submit(tenant, query).await, StatusCode::ACCEPTED);
    if minute % 60 == 45 {
        assert_eq!(submit(tenant, query).await, StatusCode::ACCEPTED);
    }
    assert_eq!(poll(tenant).await["status"], "running");
}
