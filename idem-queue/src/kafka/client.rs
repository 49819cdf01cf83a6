//! Keeps the consumer's blocking calls away from the runtime.
//!
//! These calls may never return while the cluster is unreachable. A runtime waits for `spawn_blocking` tasks when it
//! shuts down, so these calls run on detached threads, which let the process exit.

use std::ops::Deref;
use std::thread;

use rdkafka::ClientContext;
use rdkafka::consumer::StreamConsumer;
use tokio::sync::{oneshot, watch};

use super::context::Context;

/// A handle that each Kafka client of a source holds until the client is destroyed. When the source closes, it signals
/// this channel and waits until every receiver is dropped.
///
/// The source has to wait because librdkafka's threads use OpenSSL even without TLS, and can crash if the process exits
/// while they are running.
pub(super) type OpenHandle = watch::Receiver<()>;

/// A consumer that commits the stored offsets and leaves the group in the background when it is dropped.
pub(super) struct Client<C: ClientContext + 'static>(Option<(StreamConsumer<Context<C>>, OpenHandle)>);

impl<C: ClientContext + 'static> Client<C> {
    pub(super) fn new(consumer: StreamConsumer<Context<C>>, open: OpenHandle) -> Self {
        Self(Some((consumer, open)))
    }
}

impl<C: ClientContext + 'static> Deref for Client<C> {
    type Target = StreamConsumer<Context<C>>;

    fn deref(&self) -> &Self::Target {
        &self.0.as_ref().expect("only `drop` takes the consumer").0
    }
}

impl<C: ClientContext + 'static> Drop for Client<C> {
    fn drop(&mut self) {
        let parts = self.0.take();
        drop(run_on_thread(move || drop(parts)));
    }
}

/// Runs `call` on its own thread. The receiver fails if the thread cannot start or panics.
pub(super) fn run_on_thread<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    let _ = thread::Builder::new().name("idem-kafka".into()).spawn(move || drop(sender.send(call())));
    result
}
