include!("../long_job.rs");

use std::time::Duration;

use axum::http::{Method, Request};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tower::ServiceExt as _;

use crate::downstream;

thread_local! {
    static FIRST_SIGNED: Instant = Instant::now();
}

/// Returns a name that includes the attempt.
async fn build_export(tenant: u64, query: &str) -> anyhow::Result<String> {
    downstream::request("build_export", format!("{tenant}, {query}")).await?;
    Ok(format!("/{tenant}/{query}/{}", idem::Attempt::current().number()))
}

/// Returns a link that expires within an hour. Its hours count from the first link.
async fn sign_link(object: &str) -> anyhow::Result<String> {
    let hour = FIRST_SIGNED.with(Instant::elapsed).as_secs() / 3600;
    Ok(format!("{object}?expires={}h", hour + 1))
}

/// Returns the status of the response, and its body if that is JSON.
async fn send(method: Method, tenant: u64, query: &str) -> anyhow::Result<(StatusCode, Value)> {
    let request = Request::builder().method(method).uri("/exports/a").extension(Tenant(tenant));
    let response = exports().oneshot(request.body(query.to_owned())?).await?;
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), 1024).await?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let (status, _) = send(Method::POST, 7, "orders").await?;
    anyhow::ensure!(status.is_success(), status);
    loop {
        let (status, job) = send(Method::GET, 7, "").await?;
        anyhow::ensure!(status.is_success(), status);
        if job["status"] != "running" {
            return Ok(job.to_string());
        }
        sleep(Duration::from_millis(100)).await;
    }
}
