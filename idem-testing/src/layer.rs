//! A tower layer that sends some requests twice.

pub(crate) mod body;

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use http::header::RETRY_AFTER;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body::Body;
use tower_layer::Layer;
use tower_service::Service;
use tracing::Instrument as _;

use self::body::BufferedBody;

const MAX_BODY: u64 = 2 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRIES: u32 = 60;

/// Sends a share of HTTP requests twice, to expose handlers that are not idempotent. Use it in staging only.
///
/// By default, the layer picks 5% of the requests that have an `Idempotency-Key` header. The client receives the
/// original response. The duplicate is then sent from a background task, and its response is discarded. Add this layer
/// outside the idempotency layer. A duplicate that gets 409 with `Retry-After`, because the original response is still
/// streaming, is retried for up to a minute.
///
/// The body of a picked request is buffered first. If it exceeds 2 MiB, the request is only sent once.
///
/// [`counts`](Self::counts) reports the duplicates whose status differs from the original's. An equal status does not
/// prove that the side effect happened once, so check your data too.
///
/// An unprotected route really repeats its side effect, so never use the layer in production. The `testing` feature
/// also enables tokio's `test-util`, so put it behind a feature of your own that only staging builds enable.
///
/// ```
/// use axum::{Router, routing::get};
/// use idem::testing::DuplicateLayer;
///
/// fn for_staging(app: Router) -> Router {
///     let layer = DuplicateLayer::new().share(0.1);
///     app.layer(layer.clone()).route("/duplicates", get(async move || format!("{:?}", layer.counts())))
/// }
/// ```
#[derive(Clone)]
pub struct DuplicateLayer {
    share: f64,
    eligible: Arc<dyn Fn(&Parts) -> bool + Send + Sync>,
    counts: Arc<Mutex<DuplicateCounts>>,
}

/// What a [`DuplicateLayer`] and its clones have done so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DuplicateCounts {
    /// Requests that could have been picked.
    pub eligible: u64,
    /// Duplicates that were sent and have finished.
    pub duplicated: u64,
    /// Duplicates that got a different status code than the original, or none. Each is also logged as a warning.
    pub diverged: u64,
    /// Picked requests that were sent once, because their body was too large or could not be read.
    pub skipped: u64,
}

impl DuplicateLayer {
    /// Creates a layer with the default settings.
    #[must_use]
    pub fn new() -> Self {
        let eligible = Arc::new(|request: &Parts| request.headers.contains_key("idempotency-key"));
        Self { share: 0.05, eligible, counts: Arc::default() }
    }

    /// Sets the probability that an eligible request is sent twice. The default is 0.05.
    ///
    /// # Panics
    ///
    /// Panics if `share` is not between 0 and 1.
    #[must_use]
    #[track_caller]
    pub fn share(self, share: f64) -> Self {
        assert!((0.0..=1.0).contains(&share), "the share must be between 0.0 and 1.0, but is {share}");
        Self { share, ..self }
    }

    /// Decides which requests are eligible, instead of looking for an `Idempotency-Key` header. Exclude streaming
    /// requests, because the layer waits for the end of the body.
    #[must_use]
    pub fn when(self, eligible: impl Fn(&Parts) -> bool + Send + Sync + 'static) -> Self {
        Self { eligible: Arc::new(eligible), ..self }
    }

    /// Returns the current counts.
    #[must_use]
    pub fn counts(&self) -> DuplicateCounts {
        *self.lock()
    }

    fn picks(&self, request: &Parts) -> bool {
        if !(self.eligible)(request) {
            return false;
        }
        self.lock().eligible += 1;
        rand::random_bool(self.share)
    }

    fn record(&self, original: Option<StatusCode>, duplicate: Option<StatusCode>) {
        if original != duplicate {
            tracing::warn!(?original, ?duplicate, "a duplicate request got a different status than the original");
        }
        let mut counts = self.lock();
        counts.duplicated += 1;
        counts.diverged += u64::from(original != duplicate);
    }

    fn lock(&self) -> MutexGuard<'_, DuplicateCounts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for DuplicateLayer {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for DuplicateLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DuplicateLayer").field("share", &self.share).finish_non_exhaustive()
    }
}

impl<S> Layer<S> for DuplicateLayer {
    type Service = Duplicate<S>;

    fn layer(&self, inner: S) -> Duplicate<S> {
        Duplicate { inner, layer: self.clone() }
    }
}

/// The service that [`DuplicateLayer`] creates.
#[derive(Debug, Clone)]
pub struct Duplicate<S> {
    inner: S,
    layer: DuplicateLayer,
}

impl<S, B, R> Service<Request<B>> for Duplicate<S>
where
    S: Service<Request<BufferedBody<B>>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Send,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<R>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (parts, mut body) = request.map(BufferedBody::new).into_parts();
        if !self.layer.picks(&parts) {
            return Box::pin(self.inner.call(Request::from_parts(parts, body)));
        }
        // Take the instance that was polled, because its clone may not be ready.
        let clone = self.clone();
        let Self { mut inner, layer } = mem::replace(self, clone);
        Box::pin(async move {
            let Some(mut copy) = body.try_clone(MAX_BODY).await else {
                layer.lock().skipped += 1;
                return inner.call(Request::from_parts(parts, body)).await;
            };
            let response = inner.call(Request::from_parts(parts.clone(), body)).await;
            let original = response.as_ref().ok().map(Response::status);
            let send = async move {
                for _ in 0..MAX_RETRIES {
                    let duplicate = Request::from_parts(parts.clone(), copy.try_clone(MAX_BODY).await?);
                    poll_fn(|cx| inner.poll_ready(cx)).await.ok()?;
                    let head = inner.call(duplicate).await.ok()?.into_parts().0;
                    let is_in_flight = head.status == StatusCode::CONFLICT && head.headers.contains_key(RETRY_AFTER);
                    if !is_in_flight || original == Some(head.status) {
                        return Some(head.status);
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Some(StatusCode::CONFLICT)
            };
            let task = AssertUnwindSafe(send).catch_unwind();
            tokio::spawn(task.map(move |status| layer.record(original, status.ok().flatten())).in_current_span());
            response
        })
    }
}
