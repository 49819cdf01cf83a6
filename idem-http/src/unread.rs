//! A request body that is not compared, and therefore goes to the handler as it arrives.

use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;

use crate::body::{Body, BoxError};

/// The layer's view of a body that the handler owns.
#[derive(Clone)]
pub(crate) struct Peek {
    body: Weak<Mutex<Body>>,
    has_failed: Arc<AtomicBool>,
    max: usize,
}

impl Peek {
    /// Also returns the body for the handler.
    pub(crate) fn new(body: Body, max: usize) -> (Self, Body) {
        let has_failed = Arc::new(AtomicBool::new(false));
        let failure = Arc::clone(&has_failed);
        let body = Arc::new(Mutex::new(Body::new(body.map_err(move |error| {
            failure.store(true, Relaxed);
            error
        }))));
        (Self { body: Arc::downgrade(&body), has_failed, max }, Body::new(Shared(body)))
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    /// Returns the whole body, unless it fails or exceeds the limit. The handler still gets all of it. Records of release 70c77ef
    /// need this, because their fingerprint always covers the body.
    pub(crate) async fn read(self) -> Option<Bytes> {
        let shared = Shared(self.body.upgrade()?);
        let (mut body, mut data) = (mem::take(&mut *shared.lock()), BytesMut::new());
        let (rest, is_whole) = loop {
            if data.len() > self.max {
                break (body, false);
            }
            match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(chunk))) => data.extend_from_slice(&chunk),
                Some(Ok(Err(trailers))) => break (Body::chunked(Some(Ok(trailers))), true),
                Some(Err(error)) => break (Body::chunked(Some(Err(error))), false),
                None => break (Body::default(), true),
            }
        };
        let data = data.freeze();
        *shared.lock() = rest.after(data.clone());
        is_whole.then_some(data)
    }
}

struct Shared(Arc<Mutex<Body>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Body> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpBody for Shared {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut *self.lock()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().size_hint()
    }
}
