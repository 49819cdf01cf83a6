include!("../webhook.rs");

use axum::{extract::Request, http::StatusCode, middleware::Next, response::Response};
use tower::ServiceExt as _;

use crate::downstream;

async fn handle_event(event: String) -> StatusCode {
    match downstream::request("handle_event", event).await {
        Ok(_) => StatusCode::NO_CONTENT,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// This stub rejects only the signature `wrong`. Yours must reject every request without a valid one.
async fn verify_signature(request: Request, next: Next) -> Result<Response, StatusCode> {
    if request.headers().get("signature").is_some_and(|signature| signature == "wrong") {
        return Err(StatusCode::UNAUTHORIZED);
    }
    Ok(next.run(request).await)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let request = Request::post("/webhooks/billing").header("webhook-id", "evt_1");
    let status = webhooks(&Engine::current()).oneshot(request.body("invoice.paid".to_owned())?).await?.status();
    anyhow::ensure!(status.is_success(), status);
    Ok(status.to_string())
}
