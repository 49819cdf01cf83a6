//! Auto-pipelining: commands that are waiting at the same time are sent together.
//!
//! System calls and wake-ups cost more than the commands themselves, so a busy connection lets all ready tasks run
//! before it sends. Small commands never wait for a timer or another reply. Large ones are paced by a [`Window`].

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{io, mem};

use futures_util::FutureExt as _;
use redis::aio::MultiplexedConnection;
use redis::{Arg, Cmd, Pipeline, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::health::Health;
use super::window::{Flight, Window};
use crate::error::{RedisCause, RequestError};

/// The most commands in one pipeline. A pipeline's replies are delivered together, so short pipelines let the server
/// and the callers work concurrently.
const MAX_COMMANDS: usize = 32;

/// A pipeline ends with the command that reaches this size.
const MAX_BYTES: usize = 64 << 10;

/// Commands of at least this size are paced: they stay in the queue until the `Window` has room for more bytes in
/// flight.
const PACED_BYTES: usize = 1 << 10;

/// The queue in front of a connection. Dropping it aborts the pipelines in flight, which lets the socket close.
pub(super) struct Queue(mpsc::UnboundedSender<Queued>);

struct Queued {
    command: Cmd,
    bytes: usize,
    reply: oneshot::Sender<Result<Value, RequestError>>,
}

/// The task behind a [`Queue`].
struct Sender {
    client: MultiplexedConnection,
    health: Arc<Health>,
    window: Window,
    small: VecDeque<Queued>,
    paced: VecDeque<Queued>,
    in_flight: JoinSet<Acknowledged>,
}

/// A paced pipeline and its latency, or `None` for a pipeline of small commands.
type Acknowledged = Option<(Flight, Duration)>;

impl Queue {
    pub(super) fn new(client: MultiplexedConnection, health: Arc<Health>, round_trip: Duration) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let sender = Sender {
            client,
            health,
            window: Window::new(round_trip),
            small: VecDeque::new(),
            paced: VecDeque::new(),
            in_flight: JoinSet::new(),
        };
        tokio::spawn(sender.run(queued));
        Self(queue)
    }

    /// Queues `command` immediately and returns its reply. Commands with fewer than [`PACED_BYTES`] keep their order.
    pub(super) fn send(&self, command: Cmd, bytes: usize) -> impl Future<Output = Result<Value, RequestError>> + use<> {
        let (reply, receive) = oneshot::channel();
        // If the task has ended, `reply` is dropped here.
        let _ = self.0.send(Queued { command, bytes, reply });
        let closed = |_| Err(RequestError::Ambiguous(RedisCause::Connection(io::ErrorKind::ConnectionReset)));
        receive.map(move |reply| reply.unwrap_or_else(closed))
    }
}

impl Sender {
    async fn run(mut self, mut queued: mpsc::UnboundedReceiver<Queued>) {
        loop {
            tokio::select! {
                biased;
                first = queued.recv() => {
                    let Some(first) = first else { return };
                    yield_to_ready_tasks().await;
                    self.push(first);
                    while let Ok(next) = queued.try_recv() {
                        self.push(next);
                    }
                }
                Some(done) = self.in_flight.join_next(), if !self.paced.is_empty() => {
                    self.acknowledge(done.unwrap_or_default());
                }
            }
            while let Some(done) = self.in_flight.try_join_next() {
                self.acknowledge(done.unwrap_or_default());
            }
            while !self.small.is_empty() {
                self.send_pipeline(false);
            }
            if !self.health.is_usable() {
                // Drop the queued large commands. Their callers retry on the connection that replaces this one.
                self.paced.clear();
            }
            while !self.paced.is_empty() && self.window.is_open() {
                self.send_pipeline(true);
            }
        }
    }

    fn push(&mut self, queued: Queued) {
        if queued.bytes < PACED_BYTES {
            self.small.push_back(queued);
        } else if matches!(queued.command.args_iter().next(), Some(Arg::Simple(b"EVAL"))) {
            // Move `EVAL` to the front. It is only sent when the server lacks a script, and until it has loaded that
            // script, each queued `EVALSHA` for the script would fail and have to be sent again.
            self.paced.push_front(queued);
        } else {
            self.paced.push_back(queued);
        }
    }

    fn acknowledge(&mut self, done: Acknowledged) {
        if let Some((flight, latency)) = done {
            self.window.acknowledge(flight, latency);
        }
    }

    fn send_pipeline(&mut self, is_paced: bool) {
        let waiting = if is_paced { &mut self.paced } else { &mut self.small };
        let capacity = waiting.len().min(MAX_COMMANDS);
        let mut pipeline = Pipeline::with_capacity(capacity);
        let mut callers = Vec::with_capacity(capacity);
        let mut bytes = 0;
        while callers.len() < MAX_COMMANDS
            && bytes < MAX_BYTES
            && let Some(next) = waiting.pop_front()
        {
            if !next.reply.is_closed() {
                pipeline.add_command(next.command);
                callers.push(next.reply);
                bytes += next.bytes;
            }
        }
        if callers.is_empty() {
            return;
        }
        let flight = is_paced.then(|| (self.window.admit(bytes), Instant::now()));
        let mut client = self.client.clone();
        let health = Arc::clone(&self.health);
        let mut sending = Box::pin(async move {
            health.on_sent(bytes);
            let replies = client.send_packed_commands(&pipeline, 0, callers.len()).await;
            health.on_acknowledged(bytes);
            // Even replies to cancelled requests show that the connection is alive.
            health.on_reply();
            let mut replies = replies.map(Vec::into_iter).map_err(|error| RequestError::from_send(&error));
            for caller in callers {
                let _ = caller.send(match &mut replies {
                    Ok(replies) => replies.next().ok_or_else(RequestError::unexpected_reply),
                    Err(error) => Err(error.clone()),
                });
            }
            flight.map(|(flight, sent)| (flight, sent.elapsed()))
        });
        // Poll the future once before spawning it. That poll hands the pipeline to the client, so pipelines are sent in
        // order no matter which of their tasks runs first.
        match tokio::task::unconstrained(&mut sending).now_or_never() {
            Some(done) => self.acknowledge(done),
            None => drop(self.in_flight.spawn(sending)),
        }
    }
}

/// Yields to the tasks that are ready now. `yield_now` would also wait for tasks that become ready meanwhile, which
/// would make the server and the callers take turns instead of working concurrently.
async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
