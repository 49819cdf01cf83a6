//! The metrics of one consumer.

use idem_core::ErrorKind;
use idem_core::metrics::{QUEUE_DEAD_LETTERS, QUEUE_MESSAGES, QUEUE_PAUSED, describe_metrics};
use metrics::{Counter, Gauge, counter, gauge};

use crate::disposition::Reason;
use crate::rules::TERMINAL;

pub(super) struct Instruments {
    queue: String,
    pub(super) acked: Counter,
    pub(super) retried: Counter,
    pub(super) dead_letter_failed: Counter,
    dead_lettered: Counter,
    paused: Gauge,
}

impl Instruments {
    /// Registers every series at zero, because Prometheus does not treat a series' first value as an increase.
    pub(super) fn new(queue: &str) -> Self {
        describe_metrics();
        let messages =
            |name: &'static str| counter!(QUEUE_MESSAGES, "queue" => queue.to_owned(), "disposition" => name);
        let instruments = Self {
            queue: queue.to_owned(),
            acked: messages("ack"),
            retried: messages("retry"),
            dead_letter_failed: messages("dead_letter_failed"),
            dead_lettered: messages("dead_letter"),
            paused: gauge!(QUEUE_PAUSED, "queue" => queue.to_owned()),
        };
        let codes = [Reason::UNPARSABLE, Reason::PERMANENT, Reason::MAX_FAILURES];
        for code in codes.into_iter().chain(TERMINAL.map(ErrorKind::as_str)) {
            instruments.dead_letters(code).increment(0);
        }
        instruments
    }

    pub(super) fn count_dead_letter(&self, reason: &Reason) {
        self.dead_lettered.increment(1);
        self.dead_letters(reason.code()).increment(1);
        tracing::warn!(queue = self.queue, reason = reason.code(), "dead-lettered a message");
    }

    /// Reports the consumer as paused until the guard is dropped.
    pub(super) fn pause(&self, cause: Option<&str>) -> Paused {
        tracing::warn!(
            queue = self.queue,
            cause,
            "every message is failing; pausing the consumer until a probe succeeds"
        );
        self.paused.increment(1);
        Paused(self.paused.clone())
    }

    fn dead_letters(&self, code: &'static str) -> Counter {
        counter!(QUEUE_DEAD_LETTERS, "queue" => self.queue.clone(), "reason" => code)
    }
}

pub(super) struct Paused(Gauge);

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}
