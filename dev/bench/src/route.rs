//! One axum route and its load, without sockets. The peer and `counted` share this file.

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::routing::{MethodRouter, post};
use tower::ServiceExt;

use crate::effect;
use crate::failure::Failure;
use crate::load::{Round, Stop, drive};

const PATH: &str = "/charges";
const KEY: &str = "idempotency-key";
const BODY: &str = r#"{"cents":4200,"currency":"EUR"}"#;

/// Builds the router. `protect` adds the idempotency layer.
pub(crate) fn router(protect: impl FnOnce(MethodRouter) -> MethodRouter) -> Router {
    // As in `axum::serve`. Without `with_state`, axum applies the layer again for each request.
    Router::new().route(PATH, protect(post(charge))).with_state(())
}

async fn charge(headers: HeaderMap, body: Bytes) -> Result<String, StatusCode> {
    let order = headers.get(KEY).and_then(|key| key.to_str().ok()).filter(|_| body == BODY);
    Ok(effect::effect(order.ok_or(StatusCode::BAD_REQUEST)?).await)
}

/// Runs one round in which each caller cycles through `keys` keys. With `usize::MAX`, every key must be new.
pub(crate) async fn round(router: Router, callers: usize, stop: Stop, keys: usize) -> Result<Round, Failure> {
    drive(callers, stop, move |caller, number| {
        let router = router.clone();
        let order = effect::key(0, caller, number % keys);
        async move {
            match request(router, &order).await? {
                true if keys == usize::MAX => Err("a first request was replayed".into()),
                false if number >= keys => Err("a duplicate was not replayed".into()),
                _ => Ok(()),
            }
        }
    })
    .await
}

/// Sends a request, checks the status and body of its response, and returns whether it was replayed.
async fn request(router: Router, order: &str) -> Result<bool, Failure> {
    let request = Request::post(PATH).header(KEY, order).header("content-type", "application/json");
    let (head, body) = router.oneshot(request.body(Body::from(BODY))?).await?.into_parts();
    let body = to_bytes(body, usize::MAX).await?;
    if head.status != StatusCode::OK || !effect::is_receipt(str::from_utf8(&body)?, order) {
        return Err(format!("expected the receipt, got {}: {body:?}", head.status).into());
    }
    Ok(head.headers.contains_key("idempotent-replayed"))
}
