//! The metrics of one consumer.

use idem_core::metrics::facade::{Counter, Gauge, counter, gauge};
use idem_core::metrics::{QUEUE_DEAD_LETTERS, QUEUE_MESSAGES, QUEUE_PAUSED, describe_metrics};

use super::flow::State;
use crate::disposition::Reason;

pub(super) struct Instruments {
    queue: String,
    pub(super) acked: Counter,
    pub(super) retried: Counter,
    pub(super) dead_letter_failed: Counter,
    dead_lettered: Counter,
    paused: Gauge,
}

impl Instruments {
    /// Registers every series at zero. Prometheus does not treat a series' first value as an increase, so it would miss
    /// the first event of a counter that started at one.
    pub(super) fn new(queue: &str) -> Self {
        describe_metrics();
        let messages = |name: &'static str| {
            counter(QUEUE_MESSAGES, &[("queue", queue.to_owned().into()), ("disposition", name.into())])
        };
        let instruments = Self {
            queue: queue.to_owned(),
            acked: messages("ack"),
            retried: messages("retry"),
            dead_letter_failed: messages("dead_letter_failed"),
            dead_lettered: messages("dead_letter"),
            paused: gauge(QUEUE_PAUSED, &[("queue", queue.to_owned().into())]),
        };
        for code in Reason::codes() {
            instruments.dead_letters(code).increment(0);
        }
        instruments
    }

    pub(super) fn count_dead_letter(&self, reason: &Reason) {
        self.dead_lettered.increment(1);
        self.dead_letters(reason.code()).increment(1);
        tracing::warn!(queue = self.queue, reason = reason.code(), "dead-lettered a message");
    }

    /// Reports the consumer as paused until the guard is dropped, unless `state` is `Running`.
    pub(super) fn pause(&self, state: State) -> Option<Paused> {
        let cause = match state {
            State::Running => return None,
            State::StoreDown => "outage",
            State::Unparsable => Reason::UNPARSABLE,
        };
        tracing::warn!(queue = self.queue, cause, "pausing the consumer until a probe gets through");
        self.paused.increment(1.0);
        Some(Paused(self.paused.clone()))
    }

    fn dead_letters(&self, code: &'static str) -> Counter {
        counter(QUEUE_DEAD_LETTERS, &[("queue", self.queue.clone().into()), ("reason", code.into())])
    }
}

pub(super) struct Paused(Gauge);

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}
