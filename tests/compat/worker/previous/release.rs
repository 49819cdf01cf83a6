//! The code that differs between the releases, as the previous one writes it. It replaces `../release.rs`.

use idem::http::IdempotencyLayer;
use idem::{Attempt, Engine, EngineBuilder};

use crate::orders::Failure;

/// Sends a refund with a provider key.
#[expect(deprecated, reason = "a process that still uses this method must run beside the current code")]
pub(crate) async fn send_refund(send: impl FnOnce(String) -> Result<String, Failure>) -> Result<String, Failure> {
    Attempt::current().with_provider_key("production/refund", async |key| send(key), |_| false).await
}

/// Returns a layer without a name.
pub(crate) fn layer(engine: &Engine, scope: &'static str, _: &'static str) -> IdempotencyLayer {
    IdempotencyLayer::new(engine, move |_| Some(scope))
}

/// An unnamed layer needs no fallback.
pub(crate) fn rename(builder: EngineBuilder, _: &'static str, _: &'static str) -> EngineBuilder {
    builder
}

/// The layer ignores a `PUT` by default.
pub(crate) fn ignore_put(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer
}

/// The handler's functions use the layer's engine by default.
pub(crate) fn use_own_engine(layer: IdempotencyLayer) -> IdempotencyLayer {
    layer
}

pub(crate) type ClientKey = Option<String>;

/// Any function accepts the key.
pub(crate) fn share(key: ClientKey) -> Option<String> {
    key
}
