//! Carries a streaming response from the task that records it to the client.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Response;
use http::response::Parts;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::{mpsc, oneshot};

use crate::body::{Body, BoxError};

enum Piece {
    Data(Bytes),
    /// Signals that the client has taken all earlier pieces.
    Flush(oneshot::Sender<()>),
    Rest(Body),
}

tokio::task_local! {
    /// Passes the head of a streaming response from `Relay::open` to `catch_head`. A channel would have to be allocated
    /// for every request, including those whose response does not stream.
    static HEAD: Cell<Option<Box<Response<Body>>>>;
}

/// Calls `poll` on behalf of a client that is still waiting. If a relay opens during that poll, also returns its
/// streaming response.
pub(crate) fn catch_head<T>(poll: impl FnOnce() -> T) -> (T, Option<Box<Response<Body>>>) {
    HEAD.sync_scope(Cell::new(None), || (poll(), HEAD.with(Cell::take)))
}

/// The sending side. It stays unopened for a response that is ready at once.
#[derive(Default)]
pub(crate) struct Relay {
    pieces: Option<mpsc::UnboundedSender<Piece>>,
}

impl Relay {
    pub(crate) fn is_open(&self) -> bool {
        self.pieces.is_some()
    }

    /// Sends the head of the response, unless the client has disconnected.
    pub(crate) fn open(&mut self, parts: &Parts, length: Option<u64>) {
        let (sender, pieces) = mpsc::unbounded_channel();
        self.pieces = Some(sender);
        let body = Body::new(Relayed { pieces, rest: None, length });
        let _ = HEAD.try_with(|head| head.set(Some(Response::from_parts(parts.clone(), body).into())));
    }

    /// Queues data without waiting, so that a stalled client can't delay storing the response.
    pub(crate) fn send(&self, data: Bytes) {
        if !data.is_empty() {
            self.push(Piece::Data(data));
        }
    }

    /// Waits until the client has taken the queued data. Returns `false` if it has disconnected instead.
    pub(crate) async fn flush(&self) -> bool {
        let (sender, taken) = oneshot::channel();
        self.push(Piece::Flush(sender));
        taken.await.is_ok()
    }

    /// Waits until the client of an open relay has disconnected.
    pub(crate) async fn closed(&self) {
        if let Some(pieces) = &self.pieces {
            pieces.closed().await;
        }
    }

    pub(crate) fn finish(self, rest: Body) {
        self.push(Piece::Rest(rest));
    }

    fn push(&self, piece: Piece) {
        if let Some(pieces) = &self.pieces {
            // Sending fails if the client has disconnected. Ignore that, because the response must still be recorded.
            let _ = pieces.send(piece);
        }
    }
}

struct Relayed {
    pieces: mpsc::UnboundedReceiver<Piece>,
    rest: Option<Body>,
    /// The number of bytes left, if the handler's body knew its length.
    length: Option<u64>,
}

impl HttpBody for Relayed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            if let Some(rest) = &mut self.rest {
                return Pin::new(rest).poll_frame(cx);
            }
            match ready!(self.pieces.poll_recv(cx)) {
                Some(Piece::Data(data)) => {
                    self.length = self.length.map(|length| length.saturating_sub(data.len() as u64));
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Piece::Flush(taken)) => _ = taken.send(()),
                Some(Piece::Rest(rest)) => self.rest = Some(rest),
                None => return Poll::Ready(Some(Err("the response body panicked or was cancelled".into()))),
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.rest.as_ref().map_or_else(|| self.length.map_or_default(SizeHint::with_exact), Body::size_hint)
    }
}
