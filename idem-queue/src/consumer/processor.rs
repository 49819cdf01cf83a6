//! Takes one delivery from its handler to its settlement.

use std::any::Any;
use std::convert::Infallible;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::health::Health;
use super::instruments::Instruments;
use crate::disposition::{Disposition, Reason};
use crate::error::QueueError;
use crate::handler::{Handler, HandlerError};
use crate::message::Message;
use crate::rules::{Rules, Verdict};
use crate::source::{Delivery, Source};

/// The state shared by all deliveries in flight.
pub(super) struct Processor<'a, S, E> {
    pub(super) source: &'a S,
    pub(super) rules: &'a Rules<E>,
    pub(super) health: Mutex<Health>,
    pub(super) instruments: Instruments,
}

/// Runs the synchronous part of the handler.
pub(super) fn start<H: Handler>(handler: &mut H, message: &Message) -> Result<H::Future, Verdict> {
    let started = catch_unwind(AssertUnwindSafe(|| handler.handle(message)));
    started.map_err(|panic| panicked(&*panic))?.map_err(Verdict::Terminal)
}

fn panicked(panic: &(dyn Any + Send)) -> Verdict {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let detail = format!("the handler panicked: {}", text.unwrap_or("no message"));
    Verdict::Failure(Reason::new(Reason::MAX_FAILURES, detail, None))
}

impl<S: Source, E> Processor<'_, S, E> {
    pub(super) fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn process<T, M>(
        &self,
        mut delivery: Delivery<S::Receipt>,
        started: Result<impl Future<Output = Result<T, E>>, Verdict>,
    ) -> Result<(), QueueError>
    where
        E: HandlerError<M>,
    {
        let verdict = match started {
            Ok(handling) => tokio::select! {
                biased;
                result = AssertUnwindSafe(handling.map(|result| self.rules.classify(&result))).catch_unwind() => {
                    result.unwrap_or_else(|panic| panicked(&*panic))
                }
                never = self.keep_extending(&delivery) => match never {},
            },
            Err(verdict) => verdict,
        };
        let disposition = self.health().decide(self.rules, verdict, &mut delivery.history);
        self.settle(&mut delivery, disposition).await
    }

    async fn keep_extending(&self, delivery: &Delivery<S::Receipt>) -> Infallible {
        let Some(interval) = self.source.extend_interval() else { return pending().await };
        loop {
            sleep(interval).await;
            if let Err(error) = self.source.extend(delivery).await {
                tracing::warn!(queue = self.source.name(), %error, "failed to extend a visibility timeout");
            }
        }
    }

    async fn settle(&self, delivery: &mut Delivery<S::Receipt>, disposition: Disposition) -> Result<(), QueueError> {
        match disposition {
            Disposition::Ack => {
                self.instruments.acked.increment(1);
                self.source.ack(delivery).await
            }
            Disposition::Retry(delay) => {
                self.instruments.retried.increment(1);
                self.source.retry(delivery, delay).await
            }
            Disposition::DeadLetter(reason) => match self.source.dead_letter(delivery, &reason).await {
                Ok(()) => {
                    self.instruments.count_dead_letter(&reason);
                    self.source.ack(delivery).await
                }
                Err(error) => {
                    tracing::error!(queue = self.source.name(), %error, "failed to write a dead letter; retrying the message");
                    self.instruments.dead_letter_failed.increment(1);
                    let delay = self.rules.next_delay(&mut delivery.history);
                    self.source.retry(delivery, delay).await
                }
            },
            Disposition::Stop(error) => {
                // Abandoning the delivery would let a restart loop exhaust the broker's own delivery limit.
                self.source.retry(delivery, Duration::ZERO).await?;
                Err(QueueError::Engine(error))
            }
        }
    }
}
