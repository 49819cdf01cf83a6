//! A webhook that acknowledges duplicates.

include!("../../../../../examples/recipes/webhook.rs");

use std::time::Duration;

use axum::{extract::Request, http::StatusCode, middleware::Next, response::Response};
use tokio::time::sleep;
use tower::ServiceExt as _;

async fn handle_event(_body: String) -> StatusCode {
    sleep(Duration::from_secs(1)).await;
    StatusCode::NO_CONTENT
}

async fn verify_signature(request: Request, next: Next) -> Response {
    next.run(request).await
}

/// Delivers an event every minute. Once an hour, the sender redelivers one while it is in flight, and again afterwards.
pub(super) async fn traffic(minute: u32) {
    let app = webhooks(&Engine::current());
    let deliver = async |after| {
        sleep(Duration::from_millis(after)).await;
        let builder = Request::post("/webhooks/billing").header("webhook-id", minute);
        let request = builder.body("event".to_owned()).expect("a request");
        app.clone().oneshot(request).await.expect("a response").status().as_u16()
    };
    if minute % 60 == 30 {
        assert_eq!(tokio::join!(deliver(0), deliver(500), deliver(5000)), (204, 503, 204));
    } else {
        assert_eq!(deliver(0).await, 204);
    }
}
