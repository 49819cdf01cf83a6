//! The layer's body type.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, mem};

use bytes::Bytes;
use futures_util::stream::iter;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use idem_core::macros::HandlerEngine;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// The body of the requests that the layer forwards, and of its responses. The default is empty.
#[derive(Default)]
pub struct Body {
    /// Data that the layer has already read. It is yielded first.
    buffered: Bytes,
    rest: Option<UnsyncBoxBody<Bytes, BoxError>>,
    /// The engine to make current while `rest` is polled.
    pub(crate) engine: Option<HandlerEngine>,
}

impl Body {
    pub(crate) fn new<B>(body: B) -> Self
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self { rest: Some(body.map_err(|error| unwrap_axum_error(error.into())).boxed_unsync()), ..Self::default() }
    }

    pub(crate) fn full(buffered: Bytes) -> Self {
        Self { buffered, ..Self::default() }
    }

    /// Creates a body of unknown length with at most one frame. HTTP/1.1 only sends trailers if the length is unknown.
    pub(crate) fn chunked(frame: Option<Result<Frame<Bytes>, BoxError>>) -> Self {
        Self::new(StreamBody::new(iter(frame)))
    }

    /// Puts `buffered` before this body.
    pub(crate) fn prepend(self, buffered: Bytes) -> Self {
        Self { buffered, ..if self.buffered.is_empty() { self } else { Self::new(self) } }
    }
}

/// Removes the `axum::Error` wrappers around `error`. Each conversion to axum's body type adds a wrapper, and axum does
/// not recognize a length limit error that is wrapped more than twice.
fn unwrap_axum_error(error: BoxError) -> BoxError {
    error.downcast::<::axum::Error>().map_or_else(|error| error, |wrapper| unwrap_axum_error(wrapper.into_inner()))
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.buffered.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.buffered)))));
        }
        match &mut *self {
            Self { rest: Some(rest), engine: Some(engine), .. } => engine.enter(|| Pin::new(rest).poll_frame(cx)),
            Self { rest: Some(rest), .. } => Pin::new(rest).poll_frame(cx),
            Self { rest: None, .. } => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.rest.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = self.rest.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint);
        let buffered = self.buffered.len() as u64;
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper.saturating_add(buffered));
        }
        hint.set_lower(hint.lower().saturating_add(buffered));
        hint
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Body")
    }
}

/// A body that has been read to its end.
#[derive(Debug, Clone, Default)]
pub(crate) struct Whole {
    pub(crate) data: Bytes,
    /// Boxed because trailers are rare.
    pub(crate) trailers: Option<Box<HeaderMap>>,
}

impl From<Whole> for Body {
    fn from(Whole { data, trailers }: Whole) -> Self {
        match trailers {
            None => Self::full(data),
            Some(trailers) => Self::chunked(Some(Ok(Frame::trailers(*trailers)))).prepend(data),
        }
    }
}
