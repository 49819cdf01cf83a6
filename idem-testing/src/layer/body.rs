//! Buffers a request body so that it can be sent twice.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

/// The request body that [`Duplicate`](crate::Duplicate) passes to its inner service.
pub struct BufferedBody<B: Body> {
    frames: VecDeque<Frame<Bytes>>,
    /// The number of data bytes in `frames`.
    buffered: u64,
    error: Option<Box<B::Error>>,
    unread: Option<Pin<Box<B>>>,
}

impl<B: Body<Data = Bytes>> BufferedBody<B> {
    pub(crate) fn new(body: B) -> Self {
        Self { frames: VecDeque::new(), buffered: 0, error: None, unread: Some(Box::pin(body)) }
    }

    /// Returns a copy unless the body fails or exceeds `limit` bytes. Either way, `self` still yields everything.
    pub(crate) async fn try_clone(&mut self, limit: u64) -> Option<Self> {
        while let Some(unread) = &mut self.unread {
            if self.buffered.saturating_add(unread.size_hint().lower()) > limit {
                return None;
            }
            match poll_fn(|cx| unread.as_mut().poll_frame(cx)).await {
                Some(Ok(frame)) => {
                    self.buffered += length(&frame);
                    self.frames.push_back(frame);
                }
                Some(Err(error)) => {
                    self.error = Some(Box::new(error));
                    return None;
                }
                None => self.unread = None,
            }
        }
        let frames = self.frames.iter().filter_map(|frame| {
            frame.data_ref().cloned().map(Frame::data).or_else(|| frame.trailers_ref().cloned().map(Frame::trailers))
        });
        Some(Self { frames: frames.collect(), buffered: self.buffered, error: None, unread: None })
    }
}

fn length(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}

impl<B: Body<Data = Bytes>> Body for BufferedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if let Some(frame) = self.frames.pop_front() {
            self.buffered -= length(&frame);
            return Poll::Ready(Some(Ok(frame)));
        }
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(*error)));
        }
        self.unread.as_mut().map_or(Poll::Ready(None), |unread| unread.as_mut().poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.error.is_none() && self.unread.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let unread = self.unread.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint);
        let mut hint = SizeHint::new();
        hint.set_lower(unread.lower().saturating_add(self.buffered));
        if let Some(upper) = unread.upper() {
            hint.set_upper(upper.saturating_add(self.buffered));
        }
        hint
    }
}

impl<B: Body> fmt::Debug for BufferedBody<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BufferedBody").finish_non_exhaustive()
    }
}
