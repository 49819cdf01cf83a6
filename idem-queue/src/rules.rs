//! The mapping from a handler's result to a disposition.

use std::fmt;
use std::time::Duration;

use idem_core::{Error, ErrorKind};

use crate::backoff::{Backoff, jitter};
use crate::disposition::{Disposition, Reason};
use crate::handler::HandlerError;
use crate::history::History;

/// A conflict between transactions can suggest a delay of zero.
const MIN_CONFLICT_DELAY: Duration = Duration::from_millis(100);

/// The errors that no retry can fix. Those that follow a completed operation are not acknowledged either, because the
/// handler's later steps were skipped.
pub(crate) const TERMINAL: [ErrorKind; 8] = [
    ErrorKind::Mismatch,
    ErrorKind::InvalidKey,
    ErrorKind::UnknownOutcome,
    ErrorKind::Exhausted,
    ErrorKind::Corrupt,
    ErrorKind::Undecodable,
    ErrorKind::ResultNotKept,
    ErrorKind::Unrecorded,
];

/// Maps the result of a handler with error type `E` to a [`Disposition`].
///
/// Pass the rules to a [`Consumer`](crate::Consumer), or call [`decide`](Self::decide) from your own loop. They look
/// for idem's errors with [`Error::find`], so wrap those with `#[error("{0}")]`. An error hidden by
/// `#[error(transparent)]` is treated as an ordinary handler error.
pub struct Rules<E> {
    max_failures: u32,
    pub(crate) max_age: Duration,
    pub(crate) backoff: Backoff,
    permanent: fn(&E) -> bool,
    transient: fn(&E) -> bool,
}

/// The classification of one result, before the message's history is considered.
pub(crate) enum Verdict {
    Success,
    Conflict(Duration, Reason),
    Outage(Reason),
    Failure(Reason),
    Terminal(Reason),
    Stop(Error),
}

impl<E> Rules<E> {
    /// Creates the default rules.
    #[must_use]
    pub fn new() -> Self {
        Self {
            max_failures: 10,
            max_age: Duration::from_secs(3600),
            backoff: Backoff::DEFAULT,
            permanent: |_| false,
            transient: |_| false,
        }
    }

    /// Dead-letters a message once it has failed this many times. The default is 10.
    ///
    /// # Panics
    ///
    /// Panics if `failures` is zero.
    #[must_use]
    #[track_caller]
    pub fn max_failures(mut self, failures: u32) -> Self {
        assert!(failures > 0, "`max_failures` must be at least 1");
        self.max_failures = failures;
        self
    }

    /// Counts conflicts and outages as failures once a message has been retried for this long.
    ///
    /// The default is one hour. Keep it well below the retention, after which a duplicate runs again.
    #[must_use]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.max_age = age;
        self
    }

    /// Sets the retry delay, which is random up to a bound that starts at `initial` and doubles until it reaches `max`.
    /// The defaults are one second and one minute.
    ///
    /// # Panics
    ///
    /// Panics unless 1 ms ≤ `initial` ≤ `max` ≤ 1 hour.
    #[must_use]
    #[track_caller]
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        let is_valid = [Duration::from_millis(1), initial, max, Backoff::LIMIT].is_sorted();
        assert!(is_valid, "`backoff` requires 1 ms <= initial <= max <= 1 hour");
        self.backoff = Backoff { initial, max };
        self
    }

    /// Selects the handler errors that are dead-lettered without a retry. It is not called for idem's own errors.
    #[must_use]
    pub fn permanent(mut self, predicate: fn(&E) -> bool) -> Self {
        self.permanent = predicate;
        self
    }

    /// Selects the handler errors that indicate an outage, such as a pool timeout, and so do not count as failures.
    ///
    /// It takes precedence over [`permanent`](Self::permanent), and is not called for idem's own errors.
    #[must_use]
    pub fn transient(mut self, predicate: fn(&E) -> bool) -> Self {
        self.transient = predicate;
        self
    }

    /// Returns the disposition for `result` and updates `history`, which the caller must preserve across retries.
    ///
    /// This method considers one message at a time. The circuit breaker and the retry budget belong to the consumer.
    pub fn decide<T, M>(&self, result: &Result<T, E>, history: &mut History) -> Disposition
    where
        E: HandlerError<M>,
    {
        self.apply(self.classify(result), history)
    }

    pub(crate) fn classify<T, M>(&self, result: &Result<T, E>) -> Verdict
    where
        E: HandlerError<M>,
    {
        let Err(error) = result else { return Verdict::Success };
        let found = Error::find(error.as_error());
        let reason = |code| Reason::new(code, error.as_error(), found);
        match found {
            None if (self.transient)(error) => Verdict::Outage(reason(Reason::MAX_FAILURES)),
            None if (self.permanent)(error) => Verdict::Terminal(reason(Reason::PERMANENT)),
            None => Verdict::Failure(reason(Reason::MAX_FAILURES)),
            Some(error) => match error.kind() {
                ErrorKind::InFlight => {
                    Verdict::Conflict(error.retry_after().unwrap_or_default(), reason(Reason::MAX_FAILURES))
                }
                ErrorKind::Store(_) | ErrorKind::NotDurable => Verdict::Outage(reason(Reason::MAX_FAILURES)),
                ErrorKind::ShutDown | ErrorKind::NoEngine | ErrorKind::Config => Verdict::Stop(error.clone()),
                kind if TERMINAL.contains(&kind) => Verdict::Terminal(reason(kind.as_str())),
                _ => Verdict::Failure(reason(Reason::MAX_FAILURES)),
            },
        }
    }

    pub(crate) fn apply(&self, verdict: Verdict, history: &mut History) -> Disposition {
        let is_overdue = history.is_older_than(self.max_age);
        let mut min_delay = Duration::ZERO;
        let (reason, limit) = match verdict {
            Verdict::Success => return Disposition::Ack,
            Verdict::Stop(error) => return Disposition::Stop(error),
            Verdict::Conflict(delay, reason) => {
                let delay = delay.clamp(MIN_CONFLICT_DELAY, Backoff::LIMIT / 2);
                min_delay = delay + jitter(delay / 4);
                if !is_overdue {
                    history.count_retry();
                    return Disposition::Retry(min_delay);
                }
                (reason, self.max_failures)
            }
            Verdict::Outage(_) if !is_overdue => return Disposition::Retry(self.next_delay(history)),
            Verdict::Outage(reason) | Verdict::Failure(reason) => (reason, self.max_failures),
            Verdict::Terminal(reason) => (reason, 1),
        };
        history.failures = history.failures.saturating_add(1);
        if history.failures >= limit {
            Disposition::DeadLetter(reason)
        } else {
            Disposition::Retry(self.next_delay(history).max(min_delay))
        }
    }

    pub(crate) fn next_delay(&self, history: &mut History) -> Duration {
        self.backoff.delay(history.count_retry())
    }
}

impl<E> Default for Rules<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E> Clone for Rules<E> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<E> fmt::Debug for Rules<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rules")
            .field("max_failures", &self.max_failures)
            .field("max_age", &self.max_age)
            .field("backoff", &self.backoff)
            .finish_non_exhaustive()
    }
}
