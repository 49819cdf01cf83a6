// A webhook that acknowledges duplicates. See docs/webhooks.md.
// Run it with `cargo run --example recipes --features axum,redis-streams webhook`.

use axum::{Router, middleware::from_fn, routing::post};
use idem::{Engine, http::IdempotencyLayer};

fn webhooks(engine: &Engine) -> Router {
    Router::new()
        .route("/webhooks/billing", post(handle_event)) // your code
        .route_layer(IdempotencyLayer::shared(engine).name("webhooks.billing").webhook())
        .route_layer(from_fn(verify_signature)) // your code, which must run first
}
