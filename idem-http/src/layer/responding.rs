//! The options for storing, replaying and rendering responses.

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body::Body as HttpBody;
#[cfg(doc)]
use idem_core::Policy;

use super::IdempotencyLayer;
use crate::body::{Body, BoxError};
use crate::problem::Problem;
use crate::verdict::Verdict;

/// # Storing and sending responses
impl<N> IdempotencyLayer<N> {
    /// Classifies responses that carry no [`Verdict`] of their own. A gRPC status is passed as its
    /// [HTTP equivalent](crate#grpc).
    ///
    /// ```
    /// use idem::Engine;
    /// use idem::http::{IdempotencyLayer, Verdict};
    ///
    /// // Store server errors too.
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory())
    ///     .name("api")
    ///     .verdict(|status| if status.is_server_error() { Verdict::Keep } else { status.into() });
    /// ```
    ///
    /// Under [`OnCrash::Refuse`](idem_core::OnCrash::Refuse), a 408 or 504 blocks the key even if this function returns
    /// `Release` or `Reject`. Under [`Policy::at_most_once`], so does any 5xx for which it returns `Release`, and
    /// any response that it does not keep after the handler has received an idem error. To allow a retry, put the
    /// verdict in the response's extensions.
    ///
    /// A later function is added to the earlier ones, also on a clone or an inner layer. It prevails where it departs
    /// from the default. Where it returns the default, an earlier verdict still applies if that lets fewer requests
    /// run.
    #[must_use]
    pub fn verdict(self, verdict: fn(StatusCode) -> Verdict) -> Self {
        self.with_storage(|storage| storage.verdicts.push(verdict))
    }

    /// Omits the response headers and trailers for which `omits` returns `true` from records and replays.
    ///
    /// Credentials and hop-by-hop headers are [always omitted](crate::KeptResponse#omitted-headers). The fields that
    /// are needed to read the body are always stored: `Content-Type`, `Content-Encoding`, `grpc-encoding` and
    /// `grpc-status`.
    #[must_use]
    pub fn omit_headers(self, omits: impl Fn(&HeaderName) -> bool + Send + Sync + 'static) -> Self {
        self.with_storage(|storage| storage.omitted.push(Arc::new(omits)))
    }

    /// Stores server-sent events like any other [streaming response](crate#streaming-responses), so that a retry
    /// receives every event without running the handler again. Use it for a finite stream, such as a language
    /// model's response.
    ///
    /// By default, a `text/event-stream` response is not stored, because it may never end. It is dropped when its client
    /// disconnects, duplicates get 500, and the layer logs a warning at most once a minute. With this option:
    ///
    /// - **The stream must end**, so give it a deadline. After a disconnect, the layer reads it for up to five minutes,
    ///   so that work at its end still happens. If it takes longer, fails, or is dropped by `cancel_on_disconnect`,
    ///   duplicates get 500. A panic blocks the key. actix-web notices a disconnect only when it next writes.
    /// - **A stream that ends without an error is stored as complete**, so end it with an error on a deadline or a
    ///   shutdown. If the handler is safe to repeat, use [`StreamFailed`](crate::StreamFailed), so that a retry runs
    ///   again instead of getting 500.
    /// - **A retry gets 409 while the stream runs**, unless the policy waits. It then receives all events at once,
    ///   from the first one on, regardless of `Last-Event-ID`. A client that reconnects by itself must therefore clear
    ///   what it has received, or it shows the first events twice. An error that the stream reports in an event is
    ///   replayed too.
    /// - **A stream beyond [`max_result`](idem_core::Policy::max_result) is not stored.** A connected client still
    ///   receives all of it, but the rest is dropped after a disconnect, and duplicates get 500. The default of 1 MiB
    ///   holds only a few thousand JSON events.
    ///
    /// ```
    /// use idem::http::IdempotencyLayer;
    /// use idem::{Engine, Policy};
    ///
    /// # let engine = Engine::in_memory();
    /// let layer = IdempotencyLayer::shared(&engine)
    ///     .name("chat.answer")
    ///     .store_event_streams()
    ///     .policy(Policy::inherit().max_result(8 * 1024 * 1024));
    /// ```
    #[must_use]
    pub fn store_event_streams(self) -> Self {
        self.with(|config| config.stores_event_streams = true)
    }

    /// Sets the header that marks a replay. The default is `Idempotent-Replayed: true`.
    #[must_use]
    pub fn replay_header(self, name: HeaderName, value: HeaderValue) -> Self {
        self.with(|config| config.replay_header = Some((name, value)))
    }

    /// Renders the layer's own errors in your service's format, instead of as RFC 9457 [problems](Problem).
    ///
    /// ```
    /// use axum::{Json, response::IntoResponse};
    /// use idem::{Engine, http::IdempotencyLayer};
    /// use serde_json::json;
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("api").render_errors(|problem, _request| {
    ///     let error = json!({
    ///         "code": problem.code(),
    ///         "message": problem.title(),
    ///         "retryable": problem.is_retryable(),
    ///     });
    ///     (problem.status(), Json(error)).into_response()
    /// });
    /// ```
    ///
    /// The layer adds `Cache-Control`, and the problem's [`retry_after`](Problem::retry_after) as `Retry-After`, if they
    /// are missing. gRPC clients need a `grpc-status` header, so they get the default rendering if the response has
    /// none. Responses from the handler are not passed to `render`.
    #[must_use]
    pub fn render_errors<B>(self, render: impl Fn(Problem, &Parts) -> Response<B> + Send + Sync + 'static) -> Self
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        self.with(|config| config.render = Some(Arc::new(move |problem, parts| render(problem, parts).map(Body::new))))
    }
}
