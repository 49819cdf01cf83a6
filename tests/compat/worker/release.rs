//! The code that differs between the releases, as the current one writes it. `previous/release.rs` has the same items.

use axum::http::Method;
use idem::http::IdempotencyLayer;
use idem::{Attempt, Engine, EngineBuilder, Fallback, ProviderReply};

use crate::orders::Failure;

/// Sends a refund with a provider key.
pub(crate) async fn send_refund(send: impl FnOnce(String) -> Result<String, Failure>) -> Result<String, Failure> {
    let classify = |error: &Failure| match error.to_string().as_str() {
        "failed" => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    };
    Attempt::current().with_stable_provider_key("production/refund", async |key| send(key), classify).await
}

/// Returns a layer that has no name in the previous release.
pub(crate) fn layer(engine: &Engine, scope: &'static str, name: &'static str) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(scope)).name(name)
}

/// Lets a layer called `name` find the records that an unnamed one has stored under `route`.
pub(crate) fn rename(builder: EngineBuilder, route: &'static str, name: &'static str) -> EngineBuilder {
    builder.fallback(Fallback::new().renamed(route, name))
}

/// Leaves a `PUT` to an inner layer.
pub(crate) fn ignore_put(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer.methods([Method::POST, Method::PATCH])
}

/// Lets the handler's functions use the layer's engine.
pub(crate) fn use_own_engine(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer.override_current_engine()
}

pub(crate) type ClientKey = idem::http::ClientKey;

/// Prepares a key for a function without a scope.
pub(crate) fn share(key: ClientKey) -> Option<String> {
    key.shared()
}
