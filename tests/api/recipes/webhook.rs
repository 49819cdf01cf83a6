//! A webhook that acknowledges duplicates.

include!("../../../examples/recipes/webhook.rs");

use tower::ServiceExt as _;

use std::time::Duration;

use axum::{extract::Request, http::StatusCode, middleware::Next, response::Response};
use tokio::time::sleep;

/// Responds with the status in the body.
async fn handle_event(status: String) -> StatusCode {
    sleep(Duration::from_secs(1)).await;
    status.parse().expect("a status")
}

async fn verify_signature(request: Request, next: Next) -> Result<Response, StatusCode> {
    if request.headers()["signature"] == "valid" { Ok(next.run(request).await) } else { Err(StatusCode::UNAUTHORIZED) }
}

#[tokio::test(start_paused = true)]
async fn only_a_handled_event_is_acknowledged() {
    let app = webhooks(&Engine::in_memory());
    let deliver = async |signature: &str, status: &str| {
        let request = Request::post("/webhooks/billing").header("webhook-id", "evt_1").header("signature", signature);
        app.clone().oneshot(request.body(status.to_owned()).unwrap()).await.unwrap().status().as_u16()
    };
    let overlapping = async {
        sleep(Duration::from_millis(100)).await;
        deliver("valid", "204").await
    };
    assert_eq!(tokio::join!(deliver("valid", "503"), overlapping), (503, 503));
    assert_eq!(deliver("valid", "204").await, 204);
    sleep(Duration::from_hours(29 * 24)).await;
    assert_eq!((deliver("valid", "500").await, deliver("wrong", "204").await), (204, 401));
}
