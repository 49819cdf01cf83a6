//! The circuit breaker and the retry budget.

use crate::backoff::jitter;
use crate::disposition::Disposition;
use crate::history::History;
use crate::rules::{Rules, Verdict};

/// The number of retries that the budget allows in a burst.
const MAX_TOKENS: f64 = 100.0;

/// Tracks results across messages, to distinguish a bad message from a broken consumer.
pub(super) struct Health {
    pause_after: u32,
    /// Failures since the last success, of messages with no counted failure. A known poison message is excluded
    /// because it says nothing about the consumer.
    first_failures: u32,
    /// Outage errors since the last success.
    outages: u32,
    /// Describes the latest result for the log, or is `None` after a success.
    pub(super) last_problem: Option<&'static str>,
    tokens: f64,
    tokens_per_success: f64,
}

impl Health {
    pub(super) fn new(pause_after: u32, retry_budget: f64) -> Self {
        Self {
            pause_after,
            first_failures: 0,
            outages: 0,
            last_problem: Some("starting"),
            tokens: MAX_TOKENS,
            tokens_per_success: retry_budget,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.first_failures.saturating_add(self.outages) >= self.pause_after
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.tokens < 1.0
    }

    /// Applies `rules`, unless recent results suggest that the message is not at fault.
    pub(super) fn decide<E>(&mut self, rules: &Rules<E>, verdict: Verdict, history: &mut History) -> Disposition {
        let is_excused = match &verdict {
            Verdict::Success => {
                (self.first_failures, self.outages, self.last_problem) = (0, 0, None);
                self.tokens = (self.tokens + self.tokens_per_success).min(MAX_TOKENS);
                false
            }
            Verdict::Conflict(..) | Verdict::Stop(_) => return rules.apply(verdict, history),
            Verdict::Outage(_) => {
                self.outages = self.outages.saturating_add(1);
                // An overdue message is blamed only if the previous message succeeded.
                let follows_success = self.last_problem.replace("outage").is_none();
                self.is_paused() || (!follows_success && history.is_older_than(rules.max_age))
            }
            Verdict::Failure(reason) | Verdict::Terminal(reason) => {
                self.last_problem =
                    Some(if matches!(verdict, Verdict::Failure(_)) { "handler_error" } else { reason.code() });
                self.first_failures = self.first_failures.saturating_add((history.failures == 0).into());
                // Ignore `outages`, or a poison message that follows an outage would block its partition forever.
                self.first_failures >= self.pause_after
            }
        };
        if is_excused {
            return Disposition::Retry(rules.next_delay(history));
        }
        match rules.apply(verdict, history) {
            Disposition::Retry(_) if self.is_over_budget() => {
                let half = rules.backoff.max / 2;
                Disposition::Retry(half + jitter(half))
            }
            retry @ Disposition::Retry(_) => {
                self.tokens -= 1.0;
                retry
            }
            other => other,
        }
    }
}
