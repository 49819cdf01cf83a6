//! The errors that clients see: [`Problem`].

use std::error::Error as StdError;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, iter};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::LengthLimitError;
use idem_core::{Error, ErrorKind, InvalidKey};
use serde_json::json;

use crate::body::BoxError;
use crate::timeout;

/// An error response in the `application/problem+json` format of [RFC 9457](https://www.rfc-editor.org/rfc/rfc9457).
///
/// The layer responds with a problem when it can neither run the handler nor replay a response. Handlers can return one
/// too, because every [`Error`] converts into it. A problem never shows a key, an argument or an operation name.
///
/// ```
/// use idem::{Error, http::Problem, idempotent};
///
/// #[idempotent(name = "invoices.create", key = order)]
/// async fn create_invoice(order: &str) -> Result<String, Error> {
///     Ok("invoice-1".to_owned())
/// }
///
/// async fn post_invoice(order: String) -> Result<String, Problem> {
///     Ok(create_invoice(&order).await?)
/// }
/// ```
///
/// On an [`at_most_once`](idem_core::Policy::at_most_once) route, a handler's problem blocks the route's key, because
/// the handler may have had its side effect before the nested call failed. If it had none, add
/// [`Verdict::Reject`](crate::Verdict::Reject) to the response.
///
/// To respond in another format, use [`render_errors`](crate::IdempotencyLayer::render_errors).
///
/// # Codes
///
/// The `type` member ends with one of the codes below. The extension members are [`retryable`](Self::is_retryable) and
/// [`may_have_run`](Self::may_have_run).
///
/// | Code | Status | Retryable | Meaning |
/// |---|---|---|---|
/// | <a id="conflict"></a>`conflict` | 409 | yes | The original request is still in flight |
/// | <a id="mismatch"></a>`mismatch` | 422 | no | The key was used for a different request, or a step of the handler was retried with different arguments |
/// | <a id="invalid_key"></a>`invalid_key` | 400 | no | The key or the scope is missing or invalid |
/// | <a id="too_large"></a>`too_large` | 413 | no | The request body exceeds a limit |
/// | <a id="unreadable"></a>`unreadable` | 400, or 408 after an I/O timeout | yes | The upload failed |
/// | <a id="unknown_outcome"></a>`unknown_outcome` | 409 | no | The outcome of the original request is unknown |
/// | <a id="exhausted"></a>`exhausted` | 409 | no | The maximum number of attempts was reached |
/// | <a id="lease_lost"></a>`lease_lost` | 409 | yes | A duplicate took over |
/// | <a id="store_error"></a><a id="shut_down"></a><a id="not_durable"></a>`store_error`, `shut_down`, `not_durable` | 503 | yes | The service is unavailable |
/// | <a id="result_not_kept"></a>`result_not_kept` | 500, or 409 under [`discard_result`](idem_core::Policy::discard_result) | no | The handler ran, but its response was not stored |
/// | <a id="unrecorded"></a><a id="undecodable"></a><a id="corrupt"></a>`unrecorded`, `undecodable`, `corrupt` | 500 | no | The response is unavailable |
/// | <a id="constraint"></a>`constraint` | 500 | no | The handler's writes violated a database constraint, and were rolled back |
/// | <a id="no_engine"></a><a id="config"></a>`no_engine`, `config` | 500 | no | The service is misconfigured |
///
/// Behind a [`webhook`](crate::IdempotencyLayer::webhook), every retryable problem has status 503 and no `Retry-After`.
///
/// # gRPC
///
/// A gRPC client receives a problem as a status. With the `tonic` feature, a problem also converts into a
/// `tonic::Status`.
///
/// | Problem | gRPC status |
/// |---|---|
/// | 409, retryable | `ABORTED` |
/// | any other retryable one | `UNAVAILABLE` |
/// | 400, 422 | `INVALID_ARGUMENT` |
/// | 409 | `FAILED_PRECONDITION` |
/// | 413 | `RESOURCE_EXHAUSTED` |
/// | 500 | `INTERNAL` |
///
/// The metadata has the code in `idempotent-problem`, and `true` or `false` in `idempotent-may-have-run`.
/// `grpc-retry-pushback-ms` is negative if a retry cannot succeed, and otherwise holds
/// [`retry_after`](Self::retry_after) if there is one.
#[derive(Debug, Clone)]
pub struct Problem {
    documentation: &'static str,
    code: &'static str,
    status: StatusCode,
    title: &'static str,
    detail: &'static str,
    is_retryable: bool,
    may_have_run: bool,
    retry_after: Option<Duration>,
    cause: Option<Arc<AssertUnwindSafe<BoxError>>>,
}

/// Marks a response that was rendered from a problem. Its extensions have no [`Verdict`](crate::Verdict) unless the
/// handler adds one.
#[derive(Clone)]
pub(crate) struct FromProblem(pub(crate) Problem);

const DOCUMENTATION: &str = "https://docs.rs/idem-http/latest/idem_http/struct.Problem.html";
const RETRY: &str = "An earlier attempt may have been processed. Retry with the same idempotency key.";
const NO_NEW_KEY: &str = "The request may have been processed. Do not retry it with a new idempotency key.";

impl Problem {
    /// Creates the problem for a key that the layer rejects. No attempt can have run under such a key.
    pub(crate) fn invalid_key(detail: &'static str) -> Self {
        Self { detail, may_have_run: false, ..ErrorKind::InvalidKey.into() }
    }

    /// Converts an error of the layer's own call, whose key the client has sent in a header.
    pub(crate) fn from_layer_error(error: Error) -> Self {
        let problem = Self::from(error.kind());
        let status = StatusCode::from_u16(error.status()).unwrap_or(problem.status);
        Self { status, retry_after: error.retry_after(), ..problem }.caused_by(error.into())
    }

    pub(crate) fn no_scope() -> Self {
        Self {
            title: "The client could not be identified",
            detail: "Idempotency keys are scoped to a client. Authenticate the request, and keep its key.",
            ..ErrorKind::InvalidKey.into()
        }
    }

    pub(crate) fn too_large() -> Self {
        Self {
            code: "too_large",
            status: StatusCode::PAYLOAD_TOO_LARGE,
            title: "The request body is too large",
            detail: "The body exceeds the size limit for requests with an idempotency key.",
            ..ErrorKind::InvalidKey.into()
        }
    }

    /// Creates the problem that a duplicate gets under `Policy::discard_result`.
    pub(crate) fn discarded() -> Self {
        Self { status: StatusCode::CONFLICT, ..ErrorKind::ResultNotKept.into() }
    }

    /// Classifies an error of the request body.
    pub(crate) fn unreadable(error: BoxError) -> Self {
        let mut causes = iter::successors(Some(&*error as &(dyn StdError + 'static)), |&error| error.source());
        if causes.any(<dyn StdError>::is::<LengthLimitError>) {
            return Self::too_large().caused_by(error);
        }
        let problem = Self {
            code: "unreadable",
            status: if timeout::is_cause(&*error) { StatusCode::REQUEST_TIMEOUT } else { StatusCode::BAD_REQUEST },
            title: "The request body could not be read",
            detail: RETRY,
            is_retryable: true,
            ..ErrorKind::InvalidKey.into()
        };
        problem.caused_by(error)
    }

    /// Gives a retryable problem status 503, because some senders of webhooks take any 4xx as final. Also removes its
    /// delay, which would replace the backoff of some senders.
    pub(crate) fn for_webhook(&self) -> Option<Self> {
        self.is_retryable.then(|| Self { status: StatusCode::SERVICE_UNAVAILABLE, retry_after: None, ..self.clone() })
    }

    pub(crate) fn caused_by(self, cause: BoxError) -> Self {
        Self { cause: Some(Arc::new(AssertUnwindSafe(cause))), ..self }
    }

    /// Returns the machine-readable code, such as `conflict`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns a short description of what went wrong.
    #[must_use]
    pub fn title(&self) -> &str {
        self.title
    }

    /// Returns advice for the client.
    #[must_use]
    pub fn detail(&self) -> &str {
        self.detail
    }

    /// Returns whether the same request with the same key may succeed later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.is_retryable
    }

    /// Returns whether any attempt with this key may have had its side effect, so that retrying with a new key could
    /// repeat it.
    ///
    /// Unlike [`Error::may_have_run`], this covers earlier attempts that this call knows nothing about. It is `false`
    /// only if the layer or [`parse_key`](crate::parse_key) found the key itself missing or invalid.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.may_have_run
    }

    /// Returns how long the client should wait before it retries.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Returns the underlying [`Error`] or body error, for logging. It is not sent to the client.
    #[must_use]
    pub fn cause(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&*self.cause.as_ref()?.0)
    }

    /// Points the `type` member to your own documentation: it becomes `{url}#{code}`.
    #[must_use]
    pub fn documented_at(self, url: &'static str) -> Self {
        Self { documentation: url, ..self }
    }

    /// Renders the problem, for servers other than axum and tonic.
    ///
    /// The layer does not store this response, unless you add [`Verdict::Keep`](crate::Verdict::Keep) to it.
    #[must_use]
    pub fn response(&self) -> Response<Bytes> {
        let body = json!({
            "type": format!("{}#{}", self.documentation, self.code),
            "title": self.title,
            "status": self.status.as_u16(),
            "detail": self.detail,
            "retryable": self.is_retryable,
            "may_have_run": self.may_have_run,
        });
        let mut response = Response::new(body.to_string().into());
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        self.annotate(response)
    }

    /// Adds the marker and the headers that every response for this problem needs, including a custom one.
    pub(crate) fn annotate<B>(&self, mut response: Response<B>) -> Response<B> {
        response.extensions_mut().insert(FromProblem(self.clone()));
        let headers = response.headers_mut();
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        if let Some(after) = self.retry_after {
            // Round up, because `Retry-After` is in whole seconds.
            headers.entry(RETRY_AFTER).or_insert((after.as_secs() + u64::from(after.subsec_nanos() > 0)).into());
        }
        response
    }
}

impl From<ErrorKind> for Problem {
    fn from(kind: ErrorKind) -> Self {
        let (title, detail) = match kind {
            ErrorKind::InFlight => {
                ("The request is still being processed", "Retry later with the same idempotency key.")
            }
            ErrorKind::Mismatch => (
                "The Idempotency-Key was used for another request",
                "The original request may have been processed. To retry it, send it unchanged. Use a new key only for a \
                 separate operation.",
            ),
            ErrorKind::InvalidKey => (
                "The Idempotency-Key is missing or not valid",
                "Authenticate the request, and send a key that is unique to the operation and the same for every retry.",
            ),
            ErrorKind::UnknownOutcome => ("The outcome of the original request is unknown", NO_NEW_KEY),
            ErrorKind::Exhausted => ("The maximum number of attempts was reached", NO_NEW_KEY),
            ErrorKind::LeaseLost => ("Another request with this Idempotency-Key has taken over", RETRY),
            ErrorKind::Store(_) | ErrorKind::ShutDown | ErrorKind::NotDurable => ("The service is unavailable", RETRY),
            ErrorKind::ResultNotKept => ("The response to the original request was not stored", NO_NEW_KEY),
            ErrorKind::NoEngine | ErrorKind::Config => ("The service is misconfigured", NO_NEW_KEY),
            ErrorKind::Constraint => ("The request could not be committed", NO_NEW_KEY),
            _ => ("The response is unavailable", NO_NEW_KEY),
        };
        Self {
            documentation: DOCUMENTATION,
            code: kind.as_str(),
            status: StatusCode::from_u16(kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            title,
            detail,
            is_retryable: kind.is_retryable(),
            may_have_run: true,
            retry_after: None,
            cause: None,
        }
    }
}

impl From<&Error> for Problem {
    fn from(error: &Error) -> Self {
        error.clone().into()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        // This conversion is for errors of annotated functions, whose key can come from any part of the request.
        // Replace the layer's texts, which refer to the `Idempotency-Key` header.
        let kind = error.kind();
        let lacks_key = error.source().is_some_and(<dyn StdError>::is::<InvalidKey>);
        let problem = Self::from_layer_error(error);
        let (title, detail) = match kind {
            // The function may be a step whose arguments the service has computed, even if no other call encloses it.
            ErrorKind::Mismatch => (
                "An earlier request for this operation had different parameters",
                "The earlier request may have been processed. To retry it, send it unchanged. If you did, a step in the \
                 service may be at fault, so report this error instead of submitting a new request.",
            ),
            // A handler may have turned its `ClientKey` into an `Option`, so any missing key may be the header.
            ErrorKind::InvalidKey if lacks_key => (
                "The key that identifies the request is missing",
                "Send the Idempotency-Key header, or the ID that this endpoint requires, and keep it for every retry.",
            ),
            ErrorKind::InvalidKey => (
                "The key that identifies the request is missing or not valid",
                "Authenticate the request, and identify it in the same way on every retry.",
            ),
            ErrorKind::LeaseLost => ("A duplicate of this request has taken over", "Retry the same request later."),
            _ if problem.is_retryable => (problem.title, "Retry the same request later."),
            _ => (problem.title, "The request may have been processed. Do not submit it as a new one."),
        };
        Self { title, detail, ..problem }
    }
}

/// Shows the [title](Problem::title).
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.title)
    }
}
