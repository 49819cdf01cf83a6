//! Compressed results, which 3193f33 introduced.

use axum::body::{Body, to_bytes};
use axum::{Router, http::Request, routing::post};
use idem::call::Errors;
use idem::http::IdempotencyLayer;
use idem::{Engine, Policy};
use tower::ServiceExt;

use crate::states::Failure;

fn text() -> String {
    crate::keys::stamp().expect("a stamp").to_string().repeat(16)
}

/// Stores a value, an error and an HTTP response, and returns them.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let policy = Policy::new().compress_above(64);
    let call =
        |key: &str| engine.operation("report").policy(policy).key(key).errors(Errors::<Failure>::new().keep(|_| true));
    let value = call("value").run(async |_| Ok(text())).await;
    let error = call("error").run(async |_| Err::<(), _>(Failure::Declined(text()))).await;

    let router = Router::new()
        .route("/", post(async || text()))
        .layer(IdempotencyLayer::shared(engine).name("POST/").policy(policy));
    let request = Request::post("/").header("idempotency-key", "0123456789abcdef").body(Body::empty());
    let Ok(response) = router.oneshot(request.expect("a request")).await;
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("a body");
    vec![format!("{value:?}"), format!("{error:?}"), body.escape_ascii().to_string()]
}
