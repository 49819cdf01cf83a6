//! The code that differs between the releases, as the current one writes it. `previous/release.rs` has the same items.

use idem::{Attempt, ProviderReply};

use crate::orders::Failure;

/// Sends a refund with a provider key.
pub(crate) async fn send_refund(send: impl FnOnce(String) -> Result<String, Failure>) -> Result<String, Failure> {
    let classify = |error: &Failure| match error.to_string().as_str() {
        "failed" => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    };
    Attempt::current().with_stable_provider_key("production/refund", async |key| send(key), classify).await
}
