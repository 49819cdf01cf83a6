//! The code that differs between the releases, as the previous one writes it. It replaces `../release.rs`.

use idem::Attempt;

use crate::orders::Failure;

/// Sends a refund with a provider key.
#[expect(deprecated, reason = "a process that still uses this method must run beside the current code")]
pub(crate) async fn send_refund(send: impl FnOnce(String) -> Result<String, Failure>) -> Result<String, Failure> {
    Attempt::current().with_provider_key("production/refund", async |key| send(key), |_| false).await
}
