//! The mapping from a handler's result to a disposition.

use std::fmt;
use std::time::Duration;

use idem_core::{Error, ErrorKind};

use crate::backoff::{Backoff, jitter};
use crate::disposition::{Disposition, Reason, TERMINAL, with_causes};
use crate::handler::HandlerError;
use crate::history::History;

/// The shortest retry delay after a conflict. A conflict between transactions can suggest a delay of zero.
const MIN_CONFLICT_DELAY: Duration = Duration::from_millis(100);

const DEFAULT_MAX_FAILURES: u32 = 10;
const DEFAULT_MAX_AGE: Duration = Duration::from_hours(1);
const DEFAULT_MIN_AGE: Duration = Duration::from_mins(15);

/// Maps the result of a handler with error type `E` to a [`Disposition`].
///
/// Pass the rules to a [`Consumer`](crate::Consumer), or call [`decide`](Self::decide) from your own loop. They find
/// idem's errors anywhere in the chain of sources, with [`Error::extract`].
///
/// | Handler result | Disposition | Counts as a failure |
/// |---|---|---|
/// | `Ok`, whether executed or replayed | Acknowledge | |
/// | `InFlight` | Retry after [`Error::retry_after`], at least 100 ms, plus jitter | Only after [`max_age`](Self::max_age) |
/// | `Store` or `NotDurable` | Retry with backoff | No |
/// | An error that [`transient`](Self::transient) selects, or `Store` after a `tx` body has run | Retry with backoff | Only after `max_age` |
/// | Any other handler error, a panic, a timeout, `LeaseLost` or `Constraint` | Retry with backoff | Yes |
/// | An unparsable payload, or an error that [`permanent`](Self::permanent) selects | Dead-letter | |
/// | `Mismatch`, `InvalidKey`, `UnknownOutcome`, `Exhausted`, `Corrupt`, `Undecodable`, `ResultNotKept` or `Unrecorded` | Dead-letter | |
/// | `ShutDown` | Leave the message queued, and stop | No |
/// | `NoEngine` or `Config` | The same, and [`Consumer::run`](crate::Consumer::run) returns an error | No |
///
/// By default, a message is dead-lettered once it has failed 10 times and has been retried for 15 minutes. The rules do
/// not see how an annotated function classifies its errors. Every retry replays an error that `keep` stores, and runs
/// the body again after one that `reject` selects, so select final errors such as a declined card with `permanent` too.
///
/// # Examples
///
/// ```
/// use idem::queue::{Disposition, History, Rules};
///
/// #[derive(Debug, thiserror::Error)]
/// enum PayError {
///     #[error("no such account")]
///     NoAccount,
///     #[error("the bank is unreachable")]
///     Unreachable,
/// }
///
/// let rules = Rules::new().permanent(|error| matches!(error, PayError::NoAccount));
/// let decide = |result: Result<(), PayError>| rules.decide(&result, &mut History::default());
///
/// assert_eq!(decide(Ok(())), Disposition::Ack);
/// assert!(matches!(decide(Err(PayError::Unreachable)), Disposition::Retry(_)));
/// assert!(matches!(decide(Err(PayError::NoAccount)), Disposition::DeadLetter(_)));
/// ```
pub struct Rules<E> {
    max_failures: Option<u32>,
    min_age: Option<Duration>,
    max_age: Option<Duration>,
    backoff: Option<Backoff>,
    permanent: Vec<fn(&E) -> bool>,
    transient: Vec<fn(&E) -> bool>,
    retry_after: Vec<fn(&E) -> Option<Duration>>,
}

/// The classification of one result, before the message's history is considered.
pub(crate) enum Verdict {
    Success,
    Conflict(Duration, Reason),
    /// idem's store is unavailable, which says nothing about the message.
    Outage(Reason),
    Transient(Reason),
    Unparsable(Reason),
    Failure(Reason),
    Terminal(Reason),
    Stop(Error),
}

impl Verdict {
    /// Describes the failure, or returns `None` for a success.
    pub(crate) fn describe(&self) -> Option<String> {
        match self {
            Self::Success => None,
            Self::Stop(error) => Some(with_causes(error)),
            Self::Conflict(_, reason)
            | Self::Outage(reason)
            | Self::Transient(reason)
            | Self::Unparsable(reason)
            | Self::Failure(reason)
            | Self::Terminal(reason) => Some(reason.detail.clone()),
        }
    }
}

impl<E> Rules<E> {
    /// Creates the default rules.
    #[must_use]
    pub fn new() -> Self {
        Self {
            max_failures: None,
            min_age: None,
            max_age: None,
            backoff: None,
            permanent: Vec::new(),
            transient: Vec::new(),
            retry_after: Vec::new(),
        }
    }

    /// Adds the predicates of `later`, and takes the limits that it has set.
    pub(crate) fn merge(self, later: Self) -> Self {
        Self {
            max_failures: later.max_failures.or(self.max_failures),
            min_age: later.min_age.or(self.min_age),
            max_age: later.max_age.or(self.max_age),
            backoff: later.backoff.or(self.backoff),
            permanent: [self.permanent, later.permanent].concat(),
            transient: [self.transient, later.transient].concat(),
            retry_after: [self.retry_after, later.retry_after].concat(),
        }
    }

    pub(crate) fn effective_backoff(&self) -> Backoff {
        self.backoff.unwrap_or(Backoff::DEFAULT)
    }

    fn effective_max_age(&self) -> Duration {
        self.max_age.unwrap_or(DEFAULT_MAX_AGE)
    }

    /// Dead-letters a message once it has failed this many times.
    ///
    /// The default is 10 failures and a [`min_age`](Self::min_age) of 15 minutes. Calling this method removes that
    /// default age.
    ///
    /// # Panics
    ///
    /// Panics if `failures` is zero.
    #[must_use]
    #[track_caller]
    pub fn max_failures(mut self, failures: u32) -> Self {
        assert!(failures > 0, "`max_failures` must be at least 1");
        self.max_failures = Some(failures);
        self
    }

    /// Keeps retrying a message beyond [`max_failures`](Self::max_failures) until it has been retried for this long, so
    /// that it outlasts a short outage that no rule recognizes.
    #[must_use]
    pub fn min_age(mut self, age: Duration) -> Self {
        self.min_age = Some(age);
        self
    }

    /// Counts conflicts and `transient` errors as failures once a message has been retried for this long.
    ///
    /// The default is one hour. Keep it well below the retention, after which a duplicate runs again.
    #[must_use]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.max_age = Some(age);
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
        self.backoff = Some(Backoff { initial, max });
        self
    }

    /// Selects the handler errors that are dead-lettered without a retry. It is not called for idem's own errors.
    ///
    /// Each call adds to the errors that earlier calls have selected.
    #[must_use]
    pub fn permanent(mut self, predicate: fn(&E) -> bool) -> Self {
        self.permanent.push(predicate);
        self
    }

    /// Selects the handler errors that indicate an outage, such as a pool timeout. They count as failures only after
    /// [`max_age`](Self::max_age).
    ///
    /// It takes precedence over [`permanent`](Self::permanent), and is not called for idem's own errors. Each call adds
    /// to the errors that earlier calls have selected.
    #[must_use]
    pub fn transient(mut self, predicate: fn(&E) -> bool) -> Self {
        self.transient.push(predicate);
        self
    }

    /// Reads the shortest retry delay from a handler error, such as the `Retry-After` of a 429 response.
    ///
    /// The message waits for this delay or for its backoff, whichever is longer, but for at most one hour. That also
    /// applies if the error is [`transient`](Self::transient), or if the consumer's retry budget is exhausted. The
    /// error counts as it would without this rule, and the consumer keeps running other messages. `delay` is not called
    /// for idem's own errors. If you call this method several times, the longest delay counts.
    ///
    /// On Kafka, the delay holds up the record's partition, and a rebalance may retry the record sooner. On RabbitMQ, a
    /// crash or a lost connection does the same to a retry that
    /// [waits in the process](./struct.RabbitMq.html#prefetch-and-ordering).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use idem::queue::{Disposition, History, Rules};
    ///
    /// #[derive(Debug, thiserror::Error)]
    /// #[error("the provider responded with {status}")]
    /// struct ApiError {
    ///     status: u16,
    ///     retry_after: Option<Duration>,
    /// }
    ///
    /// let rules = Rules::<ApiError>::new()
    ///     .transient(|error| error.status == 429)
    ///     .retry_after(|error| error.retry_after);
    ///
    /// let delay = Duration::from_mins(2);
    /// let result: Result<(), _> = Err(ApiError { status: 429, retry_after: Some(delay) });
    /// assert_eq!(rules.decide(&result, &mut History::default()), Disposition::Retry(delay));
    /// ```
    #[must_use]
    pub fn retry_after(mut self, delay: fn(&E) -> Option<Duration>) -> Self {
        self.retry_after.push(delay);
        self
    }

    /// Returns the disposition for `result` and updates `history`, which the caller must preserve across retries.
    ///
    /// Call this if something else owns the loop, as on AWS Lambda. It considers one message at a time: pauses, crash
    /// counts and the retry budget belong to the consumer.
    ///
    /// # Examples
    ///
    /// ```
    /// use idem::queue::{Disposition, History, Rules};
    ///
    /// let rules = Rules::new().max_failures(2);
    /// let result: anyhow::Result<()> = Err(anyhow::anyhow!("the provider is down"));
    ///
    /// let mut history = History::default();
    /// assert!(matches!(rules.decide(&result, &mut history), Disposition::Retry(_)));
    /// let header = history.to_string(); // store this with the retried message
    ///
    /// let mut history = History::parse(&header).unwrap_or_default();
    /// assert!(matches!(rules.decide(&result, &mut history), Disposition::DeadLetter(_)));
    /// ```
    pub fn decide<T, M>(&self, result: &Result<T, E>, history: &mut History) -> Disposition
    where
        E: HandlerError<M>,
    {
        self.apply(self.classify(result), history).not_before(self.requested_delay(result))
    }

    /// Returns the delay that [`retry_after`](Self::retry_after) reads from `result`, or zero.
    pub(crate) fn requested_delay<T, M>(&self, result: &Result<T, E>) -> Duration
    where
        E: HandlerError<M>,
    {
        let own_error = result.as_ref().err().filter(|error| Error::extract(E::as_error(error)).is_none());
        let longest = own_error.and_then(|error| self.retry_after.iter().filter_map(|delay| delay(error)).max());
        longest.unwrap_or_default().min(Backoff::LIMIT)
    }

    pub(crate) fn classify<T, M>(&self, result: &Result<T, E>) -> Verdict
    where
        E: HandlerError<M>,
    {
        let Err(error) = result else { return Verdict::Success };
        let found = Error::extract(error.as_error());
        let reason = |code| Reason::new(code, with_causes(error.as_error()), found.as_ref());
        let is_selected = |predicates: &[fn(&E) -> bool]| predicates.iter().any(|predicate| predicate(error));
        match &found {
            None if is_selected(&self.transient) => Verdict::Transient(reason(Reason::MAX_FAILURES)),
            None if is_selected(&self.permanent) => Verdict::Terminal(reason(Reason::PERMANENT)),
            None => Verdict::Failure(reason(Reason::MAX_FAILURES)),
            Some(error) => match error.kind() {
                ErrorKind::InFlight => {
                    Verdict::Conflict(error.retry_after().unwrap_or_default(), reason(Reason::MAX_FAILURES))
                }
                // The claim succeeded, so this may not be an outage: the body itself may have broken its transaction.
                ErrorKind::Store(_) if error.follows_body() => Verdict::Transient(reason(Reason::MAX_FAILURES)),
                ErrorKind::Store(_) | ErrorKind::NotDurable => Verdict::Outage(reason(Reason::MAX_FAILURES)),
                ErrorKind::ShutDown | ErrorKind::NoEngine | ErrorKind::Config => Verdict::Stop(error.clone()),
                kind if TERMINAL.contains(&kind) => Verdict::Terminal(reason(kind.as_str())),
                _ => Verdict::Failure(reason(Reason::MAX_FAILURES)),
            },
        }
    }

    pub(crate) fn apply(&self, verdict: Verdict, history: &mut History) -> Disposition {
        match verdict {
            Verdict::Success => Disposition::Ack,
            Verdict::Stop(error) => Disposition::Stop(error),
            Verdict::Terminal(reason) | Verdict::Unparsable(reason) => Disposition::DeadLetter(reason),
            Verdict::Outage(_) => {
                history.restart_age();
                Disposition::Retry(self.next_delay(history))
            }
            Verdict::Conflict(delay, reason) => {
                let delay = delay.clamp(MIN_CONFLICT_DELAY, Backoff::LIMIT / 2);
                let delay = delay + jitter(delay / 4);
                if history.is_older_than(self.effective_max_age()) {
                    return self.fail(reason, history, delay);
                }
                history.count_retry();
                Disposition::Retry(delay)
            }
            Verdict::Transient(_) if !history.is_older_than(self.effective_max_age()) => {
                Disposition::Retry(self.next_delay(history))
            }
            Verdict::Transient(reason) | Verdict::Failure(reason) => self.fail(reason, history, Duration::ZERO),
        }
    }

    fn fail(&self, reason: Reason, history: &mut History, min_delay: Duration) -> Disposition {
        history.failures = history.failures.saturating_add(1);
        let min_age = self.min_age.or(self.max_failures.is_none().then_some(DEFAULT_MIN_AGE)).unwrap_or_default();
        let is_old_enough = min_age.is_zero() || history.is_older_than(min_age);
        if is_old_enough && history.failures >= self.max_failures.unwrap_or(DEFAULT_MAX_FAILURES) {
            Disposition::DeadLetter(reason)
        } else {
            Disposition::Retry(self.next_delay(history).max(min_delay))
        }
    }

    pub(crate) fn next_delay(&self, history: &mut History) -> Duration {
        self.effective_backoff().delay(history.count_retry())
    }
}

impl<E> Default for Rules<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E> Clone for Rules<E> {
    fn clone(&self) -> Self {
        Self {
            permanent: self.permanent.clone(),
            transient: self.transient.clone(),
            retry_after: self.retry_after.clone(),
            ..*self
        }
    }
}

impl<E> fmt::Debug for Rules<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rules")
            .field("max_failures", &self.max_failures)
            .field("min_age", &self.min_age)
            .field("max_age", &self.effective_max_age())
            .field("backoff", &self.effective_backoff())
            .finish_non_exhaustive()
    }
}
