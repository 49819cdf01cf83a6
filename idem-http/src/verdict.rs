//! Classifies responses: [`Verdict`].

use http::StatusCode;

/// Describes whether a request had its side effect, and therefore what a duplicate gets.
///
/// By default the response's status determines the verdict:
///
/// | Status | Verdict | A duplicate | A different request with the key |
/// |---|---|---|---|
/// | 1xx, 2xx, and 3xx except 307 and 308 | [`Keep`](Self::Keep) | gets the stored response | gets 422 |
/// | 307, 308, and 4xx except 408 and 409 | [`Reject`](Self::Reject) | runs | runs, if every earlier attempt was rejected |
/// | 408, 409, 5xx, or an `Err` of the inner tower service | [`Release`](Self::Release) | runs | gets 422 |
///
/// Under [`at_most_once`](idem_core::Policy::at_most_once), a 408, a 5xx, an `Err` or a [`Problem`](crate::Problem) is
/// [`Unknown`](Self::Unknown) instead, so duplicates get 409. Once a nested call has failed with an idem error, so is
/// every response that would let a duplicate run. That includes a call with `detach`, but **not one in a task that the
/// handler spawns**, so return the error of such a call as a `Problem`.
///
/// Under [`OnCrash::Refuse`](idem_core::OnCrash::Refuse) alone, only a [timeout](crate#timeouts-and-disconnects) is
/// unknown.
///
/// # Overriding the default
///
/// [`IdempotencyLayer::verdict`](crate::IdempotencyLayer::verdict) replaces these defaults for a layer, and a verdict
/// in a response's extensions overrides both. **A handler that returns an error after its side effect must set one**,
/// or a duplicate repeats the side effect. `at_most_once` makes that unnecessary for a 5xx or an idem error, but not
/// for another 4xx, a 307 or a 308. With axum:
///
/// ```
/// use axum::Extension;
/// use axum::http::StatusCode;
/// use idem::http::Verdict;
///
/// async fn publish() -> (StatusCode, Extension<Verdict>, &'static str) {
///     (StatusCode::BAD_GATEWAY, Extension(Verdict::Keep), "the post was published, but not indexed")
/// }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The request is complete. The response is stored and replayed to duplicates.
    Keep,
    /// The side effect may have happened. A duplicate runs again, but a different request with this key fails with 422.
    Release,
    /// This attempt had no side effect. A corrected request may reuse the key, unless an earlier attempt may have had
    /// one.
    Reject,
    /// The outcome is unknown. The key is blocked until an operator calls
    /// [`Engine::resolve`](idem_core::Engine::resolve), for example with a [`KeptResponse`](crate::KeptResponse).
    Unknown,
}

impl Verdict {
    /// Classifies `status` with each of a layer's `functions` in turn. A function that returns the default may just not
    /// cover this status, so it keeps an earlier verdict that lets fewer requests run.
    pub(crate) fn combined(functions: &[fn(StatusCode) -> Self], status: StatusCode) -> Self {
        let default = Self::from(status);
        functions.iter().fold(default, |earlier, function| match (function(status), earlier) {
            (later, _) if later != default => later,
            (_, Self::Keep | Self::Unknown) | (Self::Reject, Self::Release) => earlier,
            _ => default,
        })
    }
}

impl From<StatusCode> for Verdict {
    fn from(status: StatusCode) -> Self {
        match status {
            // Unlike other 4xx statuses, these don't rule out a side effect. After a 408, a timeout may have cancelled
            // the handler midway. A 409 may be caused by what an earlier attempt has done.
            StatusCode::REQUEST_TIMEOUT | StatusCode::CONFLICT => Self::Release,
            // These ask the client to send the same request, with its key, to another URI.
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => Self::Reject,
            _ if status.is_client_error() => Self::Reject,
            _ if status.is_server_error() => Self::Release,
            _ => Self::Keep,
        }
    }
}
