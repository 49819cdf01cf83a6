//! The consumer loop.

mod health;
mod instruments;
mod processor;

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{Fuse, FusedFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use idem_core::ErrorKind;
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

use crate::error::{QueueError, require};
use crate::handler::{Handler, HandlerError};
use crate::rules::Rules;
use crate::source::Source;
use health::Health;
use instruments::Instruments;
use processor::Processor;

const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Receives messages from a [`Source`], runs a handler on each, and settles them according to [`Rules`].
///
/// Handlers run concurrently on the task that awaits [`run`](Self::run), so they can borrow local variables. Move
/// blocking work to `spawn_blocking`, and run several consumers to use several cores.
#[derive(Debug)]
#[must_use = "a consumer does nothing until `run` is awaited"]
pub struct Consumer<S, E> {
    source: S,
    rules: Rules<E>,
    concurrency: u16,
    pause_after: u32,
    retry_budget: f64,
    shutdown_timeout: Duration,
}

impl<S: Source, E> Consumer<S, E> {
    /// Creates a consumer with the default settings.
    pub fn new(source: S) -> Self {
        Self {
            source,
            rules: Rules::new(),
            concurrency: 16,
            pause_after: 10,
            retry_budget: 0.2,
            shutdown_timeout: Duration::from_secs(15),
        }
    }

    /// Sets the maximum number of messages in flight. The default is 16.
    pub fn concurrency(mut self, messages: u16) -> Self {
        self.concurrency = messages;
        self
    }

    /// Sets the failure limit, the backoff and the classification of handler errors.
    pub fn rules(mut self, rules: Rules<E>) -> Self {
        self.rules = rules;
        self
    }

    /// Sets how many messages must fail in a row to open the circuit breaker. The default is 10, and the minimum is 2.
    ///
    /// The consumer then assumes an outage or a bad deploy. Until a message succeeds, it takes one message per second
    /// (or per initial backoff, if that is shorter), and retries instead of dead-lettering. `u32::MAX` disables this.
    pub fn pause_after(mut self, messages: u32) -> Self {
        self.pause_after = messages;
        self
    }

    /// Sets how many retries each successful message earns, up to a reserve of 100. The default is 0.2.
    ///
    /// While the reserve is empty, the concurrency is halved and retries wait for at least half the maximum backoff.
    pub fn retry_budget(mut self, ratio: f64) -> Self {
        self.retry_budget = ratio;
        self
    }

    /// Sets how long running handlers may take to finish during shutdown. The default is 15 seconds.
    ///
    /// Closing the source can take up to 10 more seconds.
    pub fn shutdown_timeout(mut self, limit: Duration) -> Self {
        self.shutdown_timeout = limit;
        self
    }

    /// Consumes messages until `shutdown` completes or a handler finds the engine shut down.
    ///
    /// The consumer then stops fetching, settles the messages in flight and closes the source. Call
    /// [`Engine::shutdown`](idem_core::Engine::shutdown) afterwards.
    ///
    /// # Errors
    ///
    /// Fails immediately if a setting is invalid. If the client fails, or idem is not set up correctly, the consumer
    /// shuts down gracefully and returns that error.
    ///
    /// # Cancellation
    ///
    /// Dropping the future cancels the running handlers, and the broker redelivers their messages.
    pub async fn run<H, M>(mut self, handler: H, shutdown: impl Future) -> Result<(), QueueError>
    where
        H: Handler<Error = E>,
        E: HandlerError<M>,
    {
        require(self.concurrency > 0, "`concurrency` must be at least 1")?;
        require(self.pause_after > 1, "`pause_after` must be at least 2")?;
        require(self.retry_budget > 0.0, "`retry_budget` must be positive")?;
        self.source.start(self.concurrency).await?;
        let consumed = Box::pin(self.consume(handler, shutdown.map(drop))).await;
        let closed = timeout(CLOSE_TIMEOUT, self.source.close()).await;
        consumed.and(closed.unwrap_or(Err(QueueError::ShutdownTimeout)))
    }

    async fn consume<H, M>(&self, mut handler: H, shutdown: impl Future<Output = ()>) -> Result<(), QueueError>
    where
        H: Handler<Error = E>,
        E: HandlerError<M>,
    {
        let processor = Processor {
            source: &self.source,
            rules: &self.rules,
            health: Mutex::new(Health::new(self.pause_after, self.retry_budget)),
            instruments: Instruments::new(self.source.name()),
        };
        let mut running = FuturesUnordered::new();
        let mut shutdown = pin!(shutdown.fuse());
        // A terminated `Fuse` stays pending, so each of these is inactive until it is set.
        let mut receiving = pin!(Fuse::terminated());
        let mut next_probe = pin!(Fuse::terminated());
        let mut deadline = pin!(Fuse::terminated());
        let mut paused = None;
        let mut exit = Exit::default();
        loop {
            consume_budget().await;
            // Collect everything that has finished, so that the next request fetches a batch.
            while let Some(Some(result)) = running.next().now_or_never() {
                exit.observe(result);
            }
            if processor.health().is_paused() != paused.is_some() {
                paused = paused.is_none().then(|| processor.instruments.pause(processor.health().last_problem));
                next_probe.set(Fuse::terminated());
            }
            if exit.is_requested {
                if running.is_empty() && receiving.is_terminated() {
                    return exit.error.map_or(Ok(()), Err);
                }
                if deadline.is_terminated() {
                    deadline.set(sleep(self.shutdown_timeout).fuse());
                }
            } else if receiving.is_terminated() && next_probe.is_terminated() {
                let divisor = if processor.health().is_over_budget() { 2 } else { 1 };
                let free = usize::from(self.concurrency).div_ceil(divisor).saturating_sub(running.len());
                if free > 0 {
                    receiving.set(self.source.receive(if paused.is_some() { 1 } else { free }).fuse());
                }
            }
            tokio::select! {
                biased;
                () = &mut shutdown => exit.is_requested = true,
                Some(result) = running.next() => exit.observe(result),
                received = &mut receiving => match received {
                    Ok(deliveries) => {
                        if paused.is_some() && !deliveries.is_empty() {
                            next_probe.set(sleep(self.rules.backoff.initial.min(MAX_PROBE_INTERVAL)).fuse());
                        }
                        for delivery in deliveries {
                            let started = processor::start(&mut handler, &delivery.message);
                            running.push(processor.process(delivery, started));
                        }
                    }
                    Err(error) => exit.observe(Err(error)),
                },
                () = &mut next_probe => {}
                () = &mut deadline => return Err(exit.error.unwrap_or(QueueError::ShutdownTimeout)),
            }
        }
    }
}

/// Whether the loop is shutting down, and the first error.
#[derive(Default)]
struct Exit {
    is_requested: bool,
    error: Option<QueueError>,
}

impl Exit {
    fn observe(&mut self, result: Result<(), QueueError>) {
        let Err(error) = result else { return };
        self.is_requested = true;
        if !matches!(&error, QueueError::Engine(error) if error.kind() == ErrorKind::ShutDown) {
            self.error.get_or_insert(error);
        }
    }
}
