//! Takes one delivery from its handler to its settlement.

use std::any::Any;
use std::collections::HashMap;
use std::error::Error as StdError;
use std::future::pending;
use std::hash::BuildHasher as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use idem_core::metrics::oldest::Oldest;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, sleep_until};

use super::admission::{Admission, MAX_CRASHES, cap_crashes};
use super::flow::{Flow, State};
use super::instruments::Instruments;
use crate::ages::lock;
use crate::disposition::{Disposition, Reason};
use crate::error::QueueError;
use crate::failure::{Failure, Hook};
use crate::handler::{Handler, HandlerError};
use crate::history::History;
use crate::message::Message;
use crate::rules::{Rules, Verdict};
use crate::source::{Delivery, Source};

const MAX_UNWRITTEN: usize = 1024;

/// The state shared by all deliveries in flight.
pub(super) struct Processor<'a, S, E> {
    pub(super) source: &'a S,
    pub(super) rules: &'a Rules<E>,
    pub(super) handler_timeout: Option<Duration>,
    pub(super) hook: Option<&'a Hook>,
    pub(super) flow: Mutex<Flow>,
    /// The full reasons of dead letters that could not be written, kept for the next attempt to write them. The
    /// redelivered message's history carries only the reason code, without the error text.
    pub(super) unwritten: Mutex<HashMap<u64, Reason>>,
    /// Set at the shutdown timeout, which cancels the running handlers.
    pub(super) cancelled: SetOnce<()>,
    pub(super) instruments: Instruments,
    pub(super) oldest: Arc<Oldest>,
}

/// What remains to be done for a delivery.
pub(super) enum Work<F> {
    Await(F),
    Decide(Verdict),
    Settle(Disposition),
}

fn panicked(panic: &(dyn Any + Send)) -> Verdict {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let detail = format!("the handler panicked: {}", text.unwrap_or("no message"));
    Verdict::Failure(Reason::new(Reason::MAX_FAILURES, detail, None))
}

impl<S: Source, E> Processor<'_, S, E> {
    pub(super) fn flow(&self) -> MutexGuard<'_, Flow> {
        lock(&self.flow)
    }

    /// Runs the synchronous part of the handler, unless the message's history already determines the outcome.
    pub(super) fn start<H: Handler>(&self, handler: &mut H, delivery: &Delivery<S::Receipt>) -> Work<H::Future> {
        if let Some(code) = delivery.history.verdict {
            let key = self.unwritten_key(delivery);
            let known = lock(&self.unwritten).remove(&key);
            let generic =
                || Reason::new(code, "an earlier delivery failed, and its dead letter could not be written", None);
            return Work::Settle(Disposition::DeadLetter(known.unwrap_or_else(generic)));
        }
        if delivery.history.crashes >= MAX_CRASHES {
            let detail = format!("{} deliveries ended without a result", delivery.history.crashes);
            return Work::Decide(Verdict::Terminal(Reason::new(Reason::CRASHED, detail, None)));
        }
        match catch_unwind(AssertUnwindSafe(|| handler.handle(&delivery.message))) {
            Ok(Ok(handling)) => Work::Await(handling),
            Ok(Err(mut reason)) => {
                reason.may_have_run = !delivery.is_first;
                Work::Decide(Verdict::Unparsable(reason))
            }
            Err(panic) => Work::Decide(panicked(&*panic)),
        }
    }

    pub(super) async fn process<T, M>(
        &self,
        mut delivery: Delivery<S::Receipt>,
        work: Work<impl Future<Output = Result<T, E>>>,
    ) -> Result<(), QueueError>
    where
        E: HandlerError<M>,
    {
        let message = &delivery.message;
        let mut history = delivery.history;
        let decided = match work {
            Work::Settle(disposition) => Ok(disposition),
            Work::Decide(verdict) => Err(verdict),
            Work::Await(handling) => {
                let _running = self.oldest.register(Instant::now());
                let handling = if delivery.may_have_been_handled() {
                    // Boxed, because the future of every delivery would otherwise have room for the handler twice.
                    Box::pin(idem_core::redelivered(handling)).right_future()
                } else {
                    handling.left_future()
                };
                let deciding = handling.map(|result| {
                    let error = result.as_ref().err().map(HandlerError::as_error);
                    let min_delay = self.rules.requested_delay(&result);
                    self.decide(self.rules.classify(&result), error, min_delay, message, &mut history)
                });
                // `select!` drops the handler before it runs a branch, so it has ended when its message returns.
                tokio::select! {
                    biased;
                    decided = AssertUnwindSafe(deciding).catch_unwind() => decided.map_err(|panic| panicked(&*panic)),
                    verdict = self.handler_deadline() => Err(verdict),
                    &() = self.cancelled.wait() => return self.hand_back(&delivery).await,
                    never = self.keep_extending(&delivery) => match never {},
                }
            }
        };
        let disposition =
            decided.unwrap_or_else(|verdict| self.decide(verdict, None, Duration::ZERO, message, &mut history));
        delivery.history = history;
        self.settle(&mut delivery, disposition).await
    }

    fn decide(
        &self,
        verdict: Verdict,
        error: Option<&(dyn StdError + 'static)>,
        min_delay: Duration,
        message: &Message,
        history: &mut History,
    ) -> Disposition {
        let report = self.hook.and_then(|hook| Some((hook, verdict.describe()?)));
        let mut flow = self.flow();
        flow.observe(&verdict);
        let disposition = match verdict {
            Verdict::Unparsable(_) if flow.state() == State::Unparsable => {
                Disposition::Retry(self.rules.next_delay(history))
            }
            Verdict::Failure(_) | Verdict::Transient(_) => {
                // Reset the crash count, because the body has run without crashing. A conflict or an outage would not
                // prove that.
                history.crashes = 0;
                match self.rules.apply(verdict, history) {
                    Disposition::Retry(delay) => {
                        Disposition::Retry(flow.spend(delay, self.rules.effective_backoff().max))
                    }
                    other => other,
                }
            }
            Verdict::Outage(_) => {
                cap_crashes(history);
                self.rules.apply(verdict, history)
            }
            _ => self.rules.apply(verdict, history),
        };
        drop(flow);
        let disposition = disposition.not_before(min_delay);
        if let Some((hook, description)) = &report {
            hook.call(&Failure { message, error, description, disposition: &disposition });
        }
        disposition
    }

    async fn handler_deadline(&self) -> Verdict {
        let Some(limit) = self.handler_timeout else { pending::<!>().await };
        sleep(limit).await;
        Verdict::Failure(Reason::new(Reason::MAX_FAILURES, format!("the handler timed out after {limit:?}"), None))
    }

    fn save_unwritten_reason(&self, delivery: &Delivery<S::Receipt>, reason: Reason) {
        let key = self.unwritten_key(delivery);
        let mut unwritten = lock(&self.unwritten);
        // Bound the map, because an entry is never removed if another consumer receives the retry.
        if unwritten.len() >= MAX_UNWRITTEN {
            unwritten.clear();
        }
        unwritten.insert(key, reason);
    }

    fn unwritten_key(&self, Delivery { message, history, .. }: &Delivery<S::Receipt>) -> u64 {
        lock(&self.unwritten).hasher().hash_one((&message.id, &message.key, &message.payload, history.to_string()))
    }

    async fn keep_extending(&self, delivery: &Delivery<S::Receipt>) -> ! {
        let Some(interval) = self.source.extend_interval() else { pending::<!>().await };
        loop {
            sleep(interval).await;
            self.extend(delivery).await;
        }
    }

    /// Waits until one extension interval after `last`, and then extends the visibility timeout of the deliveries that
    /// are waiting to start. If their timeout expired, another consumer would receive them and count a crash.
    pub(super) async fn extend_held(&self, admission: &Admission<S::Receipt>, last: Instant) {
        let due = self.source.extend_interval().and_then(|interval| last.checked_add(interval));
        let Some(due) = due else { pending::<!>().await };
        sleep_until(due).await;
        join_all(admission.held().map(|delivery| self.extend(delivery))).await;
    }

    async fn extend(&self, delivery: &Delivery<S::Receipt>) {
        if let Err(error) = self.source.extend(delivery).await {
            tracing::warn!(queue = self.source.name(), %error, "failed to extend a visibility timeout");
        }
    }

    pub(super) async fn hand_back(&self, delivery: &Delivery<S::Receipt>) -> Result<(), QueueError> {
        self.instruments.retried.increment(1);
        // Boxed, because the future of every delivery would otherwise have room for this rare one.
        Box::pin(self.source.hand_back(delivery)).await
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
                    tracing::error!(queue = self.source.name(), %error, "failed to write a dead letter; it will be retried");
                    self.instruments.dead_letter_failed.increment(1);
                    let delay = self.rules.next_delay(&mut delivery.history);
                    delivery.history.verdict = Some(reason.code());
                    self.save_unwritten_reason(delivery, reason);
                    self.source.retry(delivery, delay).await
                }
            },
            Disposition::Stop(error) => {
                // Requeue the message explicitly. If it were left unsettled, a restart loop could exhaust the broker's
                // own delivery limit.
                self.source.retry(delivery, Duration::ZERO).await?;
                Err(QueueError::Engine(error))
            }
        }
    }
}
