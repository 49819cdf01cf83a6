//! The defaults of [`IdempotencyLayer::webhook`](crate::IdempotencyLayer::webhook).

use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderName, Response, Uri, header};
use idem_core::{Engine, Policy};

use crate::body::Body;
use crate::problem::FromProblem;

/// The headers that carry the message ID. Standard Webhooks defines the first, and Svix sends the second.
pub(crate) static HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("webhook-id"), HeaderName::from_static("svix-id")];

/// Some senders retry for more than three days, and their operators can resend a message for weeks.
const RETENTION: Duration = Duration::from_hours(30 * 24);

/// Returns the preset's policy, to which the layer's own policies are added.
pub(crate) fn policy(engine: &Engine) -> Policy {
    Policy::inherit().retention(RETENTION.max(engine.policy().get_retention()))
}

/// Marks a response of the handler whose head [`ask_for_redelivery`] has changed.
#[derive(Clone)]
pub(crate) struct Rewritten;

/// Turns a retryable problem that the service's own code has returned into a 503 without idem's `Retry-After`, unless
/// that code has given it another status.
pub(crate) fn ask_for_redelivery(response: Response<Body>) -> Response<Body> {
    let original = response.extensions().get().filter(|FromProblem(problem)| problem.status() == response.status());
    let Some(FromProblem(original)) = original else { return response };
    let Some(problem) = original.for_webhook() else { return response };
    let own_delay = original.response().headers_mut().remove(header::RETRY_AFTER);
    let (rendered, body) = problem.response().into_parts();
    let (mut parts, _) = response.into_parts();
    // These describe the body that is replaced, which middleware inside the layer may have compressed.
    for name in [header::CONTENT_ENCODING, header::CONTENT_LENGTH] {
        parts.headers.remove(name);
    }
    // Another value is the service's own choice.
    if parts.headers.get(header::RETRY_AFTER) == own_delay.as_ref() {
        parts.headers.remove(header::RETRY_AFTER);
    }
    parts.status = rendered.status;
    parts.headers.insert(header::CONTENT_TYPE, rendered.headers[header::CONTENT_TYPE].clone());
    parts.extensions.insert(Rewritten);
    problem.annotate(Response::from_parts(parts, Body::full(body)))
}

/// Returns the key under which the [`webhook`](crate::IdempotencyLayer::webhook) preset stores the message `id`.
///
/// The key is `<id>@<digest>`, where the digest covers the path and query of `endpoint`. Pass them exactly as your
/// server receives them, including the prefix of a nested router. The scheme and host are ignored.
///
/// Use the key to [forget](idem_core::Call::forget) a message, so that its next delivery runs the handler again:
///
/// ```
/// use http::Uri;
/// use idem::http::webhook_key;
///
/// # async fn forget(engine: &idem::Engine) -> Result<(), idem::Error> {
/// let key = webhook_key("evt_1", &Uri::from_static("/webhooks/billing"));
/// let was_stored = engine.operation("webhooks.billing").key(&key).forget().await?;
/// # Ok(()) }
/// ```
///
/// The operation is the layer's [`name`](crate::IdempotencyLayer::name), and needs the layer's scope if it has one.
/// If an outer idempotency layer also found a key in the request, the record has a nested scope, so use `idem forget`.
#[must_use]
pub fn webhook_key(id: &str, endpoint: &Uri) -> String {
    delivery_key(id.to_owned(), endpoint)
}

/// Returns the key of one message at one endpoint. Its format is stored, and therefore frozen.
///
/// The endpoint is hashed because its URL may contain a secret.
pub(crate) fn delivery_key(mut id: String, uri: &Uri) -> String {
    // Leave a blank ID blank, so that the engine still rejects it.
    if !id.trim().is_empty() {
        let endpoint = uri.path_and_query().map_or("", PathAndQuery::as_str);
        id.extend(["@", &blake3::hash(endpoint.as_bytes()).to_hex()[..32]]);
    }
    id
}
