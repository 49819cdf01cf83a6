//! Converts between actix-web's messages and those of version 1 of the `http` crate.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{Payload, ServiceRequest};
use actix_web::error::PayloadError;
use actix_web::http as actix;
use actix_web::{HttpMessage as _, HttpResponse};
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _, future};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::{BodyStream, LengthLimitError, StreamBody};
use send_wrapper::SendWrapper;

use crate::body::{Body, BoxError};
use crate::nesting::Protection;
use crate::problem::FromProblem;
use crate::stream_failed::StreamFailed;
use crate::verdict::Verdict;

pub(super) fn request_head(request: &ServiceRequest) -> Result<Parts, http::Error> {
    let version = match request.version() {
        actix::Version::HTTP_10 => Version::HTTP_10,
        actix::Version::HTTP_2 => Version::HTTP_2,
        _ => Version::HTTP_11,
    };
    let copy = Request::builder().method(request.method().as_str()).uri(request.uri().to_string()).version(version);
    let (mut parts, ()) = copy.body(())?.into_parts();
    parts.headers = from_headers(request.headers());
    if let Some(protection) = request.extensions().get::<Arc<Protection>>() {
        parts.extensions.insert(Arc::clone(protection));
    }
    Ok(parts)
}

/// Takes the payload out of `request`.
pub(super) fn request_body(request: &mut ServiceRequest) -> Body {
    let length = request.headers().get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
    let frames = SendWrapper::new(request.take_payload()).map_ok(Frame::data);
    Body::new(WithContentLength { body: Body::new(StreamBody::new(frames)), length })
}

pub(super) fn payload(body: Body) -> Payload {
    let data = |frame: Frame<Bytes>| future::ready(Ok(frame.into_data().ok().filter(|chunk| !chunk.is_empty())));
    let chunks = BodyStream::new(body).try_filter_map(data).map_err(|error| {
        if error.is::<LengthLimitError>() {
            return PayloadError::Overflow;
        }
        error.downcast().map_or_else(|error| PayloadError::Io(io::Error::other(error)), |error| *error)
    });
    Payload::from(Box::pin(chunks) as Pin<Box<dyn Stream<Item = Result<Bytes, PayloadError>>>>)
}

/// Splits an actix-web response into an `http` response, which takes the body, and the original head.
pub(super) fn from_response(
    response: HttpResponse<impl MessageBody + 'static>,
) -> (Response<Body>, HttpResponse<BodySize>) {
    let (head, body) = response.into_parts();
    let size = body.size();
    let mut copy = Response::new(Body::new(FromActix(SendWrapper::new(body.boxed()))));
    *copy.status_mut() = StatusCode::from_u16(head.status().as_u16()).expect("both versions accept the same statuses");
    *copy.headers_mut() = from_headers(head.headers());
    if let Some(&verdict) = head.extensions().get::<Verdict>() {
        copy.extensions_mut().insert(verdict);
    }
    if let Some(problem) = head.extensions().get::<FromProblem>() {
        copy.extensions_mut().insert(problem.clone());
    }
    (copy, head.set_body(size))
}

pub(super) fn to_response(copy: Response<Body>) -> HttpResponse {
    let (parts, body) = copy.into_parts();
    let size = body.size_hint().exact().map_or(BodySize::Stream, BodySize::Sized);
    let mut response = HttpResponse::with_body(to_status(parts.status), response_body(body, size));
    for (name, value) in &parts.headers {
        if let (Ok(name), Ok(value)) = (name.as_str().try_into(), value.as_bytes().try_into()) {
            response.headers_mut().append(name, value);
        }
    }
    if let Some(&verdict) = parts.extensions.get::<Verdict>() {
        response.extensions_mut().insert(verdict);
    }
    if let Some(problem) = parts.extensions.get::<FromProblem>() {
        response.extensions_mut().insert(problem.clone());
    }
    response
}

pub(super) fn response_body(body: Body, size: BodySize) -> BoxBody {
    BoxBody::new(ToActix { body, size })
}

pub(super) fn to_status(status: StatusCode) -> actix::StatusCode {
    actix::StatusCode::from_u16(status.as_u16()).expect("both versions accept the same statuses")
}

fn from_headers(headers: &actix::header::HeaderMap) -> HeaderMap {
    let copies = headers.iter().filter_map(|(name, value)| {
        let mut copy = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        copy.set_sensitive(value.is_sensitive());
        Some((HeaderName::try_from(name.as_str()).ok()?, copy))
    });
    copies.collect()
}

/// A request body with its `Content-Length`, so that an oversized one is rejected without being read.
struct WithContentLength {
    body: Body,
    /// `None` once reading has begun.
    length: Option<u64>,
}

impl HttpBody for WithContentLength {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.length = None;
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_default(SizeHint::with_exact)
    }
}

struct FromActix(SendWrapper<BoxBody>);

impl HttpBody for FromActix {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        // actix-web never polls a body whose size is `BodySize::None`, so don't poll it here either.
        if matches!(self.0.size(), BodySize::None) {
            return Poll::Ready(None);
        }
        // The body's error type is not `Send`, so convert the error to a string, unless the layer must recognize it.
        Pin::new(&mut *self.0).poll_next(cx).map_ok(Frame::data).map_err(|error| match StreamFailed::find(&*error) {
            Some(failed) => failed.clone().into(),
            None => error.to_string().into(),
        })
    }

    fn size_hint(&self) -> SizeHint {
        match self.0.size() {
            BodySize::None => SizeHint::with_exact(0),
            BodySize::Sized(length) => SizeHint::with_exact(length),
            BodySize::Stream => SizeHint::default(),
        }
    }
}

struct ToActix {
    body: Body,
    size: BodySize,
}

impl MessageBody for ToActix {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        self.size
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        while let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            // actix-web sends no trailers, and treats an empty chunk as the end of the body.
            match frame.map(Frame::into_data) {
                Ok(Ok(data)) if !data.is_empty() => return Poll::Ready(Some(Ok(data))),
                Ok(_) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
        Poll::Ready(None)
    }
}
