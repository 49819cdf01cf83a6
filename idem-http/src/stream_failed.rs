//! The error with which a streaming body lets its request run again: [`StreamFailed`].

use std::error::Error;
use std::sync::Arc;
use std::{fmt, iter};

/// The error with which a streaming body reports that its request has failed, so that it counts like a 5xx.
///
/// A stream's status is sent before its outcome is known. How the stream ends therefore decides what a retry gets:
///
/// | The stream ends | A retry |
/// |---|---|
/// | without an error, even if it was cut short | receives the stored events, as if they were complete |
/// | with `StreamFailed` | **runs the handler again**, or gets 409 under [`at_most_once`](idem_core::Policy::at_most_once) |
/// | with any other error | gets 500 until the record expires |
///
/// Use it only if the handler is safe to repeat. Any other handler should end its stream with an ordinary error on a
/// deadline or a shutdown. In both cases, the first client's response ends with an error.
///
/// # Example
///
/// This function streams a language model's response, on a route whose layer has
/// [`store_event_streams`](crate::IdempotencyLayer::store_event_streams). For `stop`, pass a future that completes on
/// the shutdown signal or at a deadline.
///
/// ```
#[doc = include_str!("../recipes/event_stream.rs")]
/// ```
///
/// On actix-web, pass a stream with this error type to `HttpResponseBuilder::streaming`.
///
/// # Limits
///
/// - The error must be the stream's own, or in the chain of its [sources](Error::source). `io::Error`,
///   `anyhow::Error` and `actix_web::Error` hide an error that they wrap directly.
/// - It has no effect on a stream that the layer is not recording: one that has exceeded
///   [`max_result`](idem_core::Policy::max_result), or server-sent events without `store_event_streams`. Their
///   duplicates never run.
/// - It takes precedence over [`Verdict::Keep`](crate::Verdict::Keep), whether that comes from the response or from
///   [`IdempotencyLayer::verdict`](crate::IdempotencyLayer::verdict), because there is no complete response to store.
#[derive(Debug, Clone)]
pub struct StreamFailed(Arc<dyn Error + Send + Sync>);

impl StreamFailed {
    /// Creates the error from a message or another error, which becomes its [source](Error::source).
    pub fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Arc::from(cause.into()))
    }

    /// Looks in the sources of `error` too, because middleware wraps the errors of a body.
    pub(crate) fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        iter::successors(Some(error), |&error| error.source()).find_map(<dyn Error>::downcast_ref)
    }
}

impl fmt::Display for StreamFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the response stream failed")
    }
}

impl Error for StreamFailed {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}
