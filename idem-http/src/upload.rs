//! Receives the body of a request with a key, and guards it against stalls and truncation.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{io, mem};

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{Version, header};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};

use crate::body::{Body, BoxError, Whole};
use crate::config::Config;
use crate::problem::Problem;

const MAX_BUFFERED: usize = 2 << 20;
/// How long to wait for more data. Without a limit, a client that vanishes could leave its key in flight forever.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the body of a request that never reached its handler is read and discarded.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A body that is too large to buffer and is not compared, and therefore goes to the handler as it arrives.
pub(crate) struct Streamed {
    pub(crate) body: Body,
    pub(crate) failure: FailureFlag,
}

/// Records whether the handler got an error in place of the rest of the body.
#[derive(Clone, Default)]
pub(crate) struct FailureFlag(Arc<AtomicBool>);

impl FailureFlag {
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Buffers the body, so that a broken upload never reaches the handler. Above the limit, it is streamed or rejected.
pub(crate) async fn receive(
    config: &Config,
    parts: &Parts,
    body: Body,
) -> Result<(Option<Whole>, Option<Streamed>), Problem> {
    let max = config.max_request.unwrap_or(MAX_BUFFERED);
    let mut upload = Upload { missing: body.size_hint().lower(), body, idle: None, drains_on_drop: false };
    let mut buffer = BytesMut::new();
    let mut excess = Bytes::new();
    let mut trailers = None;
    while upload.missing <= max as u64 && excess.is_empty() {
        let frame = upload.frame().await.transpose().map_err(Problem::unreadable)?;
        match frame.map(Frame::into_data) {
            Some(Ok(data)) if buffer.len() + data.len() > max => excess = data,
            Some(Ok(data)) if buffer.is_empty() && upload.is_end_stream() => {
                return Ok((Some(Whole { data, trailers }), None));
            }
            Some(Ok(data)) => buffer.extend_from_slice(&data),
            Some(Err(frame)) => trailers = frame.into_trailers().ok().map(Box::new),
            None => return Ok((Some(Whole { data: buffer.freeze(), trailers }), None)),
        }
    }
    if config.max_request.is_some() || config.comparison().covers_body() {
        if config.warnings.large_request.is_due() {
            tracing::warn!(
                layer = &*config.name,
                limit = max,
                "a request with an idempotency key got 413, because its body is too large to buffer; to accept it, \
                 raise the layer's `max_request`"
            );
        }
        return Err(Problem::too_large());
    }
    // Draining an unread body is unnecessary in three cases: actix-web drains it by itself, HTTP/2 can reset a single
    // stream, and a client that sends `Expect` does not start its upload until the body is read.
    let is_waiting = excess.is_empty() && parts.headers.contains_key(header::EXPECT);
    upload.drains_on_drop = !config.is_actix && parts.version < Version::HTTP_2 && !is_waiting;
    let failure = FailureFlag::default();
    let FailureFlag(has_failed) = failure.clone();
    let rest = Body::new(upload.map_err(move |error| {
        has_failed.store(true, Relaxed);
        error
    }));
    Ok((None, Some(Streamed { body: rest.prepend(excess).prepend(buffer.freeze()), failure })))
}

struct Upload {
    body: Body,
    /// How many of the announced bytes have not arrived.
    missing: u64,
    idle: Option<Pin<Box<Sleep>>>,
    /// Whether to drain the body if it is dropped unread, as it is for a replay. Without draining, hyper closes the
    /// connection, and a client that is still sending gets a reset instead of the response.
    drains_on_drop: bool,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let failure = |kind, message| Poll::Ready(Some(Err(io::Error::new(kind, message).into())));
        self.drains_on_drop = false;
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            ready!(self.idle.get_or_insert_with(|| Box::pin(sleep(IDLE_TIMEOUT))).as_mut().poll(cx));
            return failure(io::ErrorKind::TimedOut, "the client stopped sending the request body");
        };
        self.idle = None;
        match &frame {
            Some(Ok(frame)) => {
                self.missing = self.missing.saturating_sub(frame.data_ref().map_or(0, Bytes::len) as u64);
            }
            // Older versions of hyper end the body of a cancelled HTTP/2 request without an error, so fail if announced
            // bytes are missing. The body's current size hint must agree, because a decompressed body may have
            // announced its compressed length.
            None if mem::take(&mut self.missing) > 0 && self.body.size_hint().lower() > 0 => {
                return failure(io::ErrorKind::UnexpectedEof, "the request body is incomplete");
            }
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.missing == 0 && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.drains_on_drop
            && !self.body.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut body = mem::take(&mut self.body);
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async { timeout(DRAIN_TIMEOUT, discard).await });
        }
    }
}
