//! The defaults of [`IdempotencyLayer::webhook`](crate::IdempotencyLayer::webhook).

use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderName, Uri};
use idem_core::{Engine, Policy};

/// The headers that carry the message ID. Standard Webhooks defines the first, and Svix sends the second.
pub(crate) static HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("webhook-id"), HeaderName::from_static("svix-id")];

/// Senders retry for more than three days, and their operators can resend a message for weeks.
const RETENTION: Duration = Duration::from_secs(30 * 86_400);

pub(crate) fn policy(engine: &Engine, own: Option<Policy>) -> Policy {
    own.unwrap_or(Policy::inherit()).or_retention(RETENTION.max(engine.policy().get_retention()))
}

/// Returns the key of one message at one endpoint. Its format is stored, and therefore frozen.
///
/// The endpoint is hashed because its URL may contain a secret.
pub(crate) fn delivery(mut id: String, uri: &Uri) -> String {
    // Leave a blank ID blank, so that the engine still rejects it.
    if !id.trim().is_empty() {
        let endpoint = uri.path_and_query().map_or("", PathAndQuery::as_str);
        id.extend(["@", &blake3::hash(endpoint.as_bytes()).to_hex()[..32]]);
    }
    id
}
