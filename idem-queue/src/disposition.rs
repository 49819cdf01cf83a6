//! What to do with a message after its handler has returned.

use std::error::Error as StdError;
use std::time::Duration;
use std::{fmt, iter};

use idem_core::{Error, ErrorKind};

/// The errors that no retry can fix. Some of them mean that the operation has completed, but the message is still
/// dead-lettered rather than acknowledged, because the handler's later steps were skipped.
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

/// What to do with a message, as returned by [`Rules::decide`](crate::Rules::decide).
///
/// Treat a variant that you don't know like [`Stop`](Self::Stop).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disposition {
    /// Acknowledge the message.
    Ack,
    /// Deliver the message again after this delay, which is at most one hour.
    Retry(Duration),
    /// Write the message to the dead-letter queue, wait for the confirmation, and then acknowledge it.
    DeadLetter(Reason),
    /// Leave the message in the queue and stop consuming, because this process cannot handle any message.
    Stop(Error),
}

impl Disposition {
    /// Lengthens the delay of a retry to at least `min`.
    pub(crate) fn not_before(self, min: Duration) -> Self {
        match self {
            Self::Retry(delay) => Self::Retry(delay.max(min)),
            other => other,
        }
    }
}

/// Why a message is dead-lettered. Its `Debug` output omits the error text and the identity.
///
/// The consumer acknowledges the original only after the broker has confirmed the dead letter, so a crash in between
/// can leave two dead letters. If the write fails, it is retried without running the handler again.
///
/// # Headers
///
/// A dead letter keeps its payload, id, key and headers, and gains these headers:
///
/// | Header | Value |
/// |---|---|
/// | `idem-dead-reason` | The [`code`](Self::code): `unparsable`, `permanent`, `max_failures`, `crashed`, or the name of idem's error, such as `mismatch` |
/// | `idem-dead-error` | The first 1,024 bytes of the last error and its causes |
/// | `idem-dead-may-have-run` | `false` only if this copy was unparsable on its first delivery |
/// | `idem-dead-identity`, `idem-dead-fence` | The record's ID and fencing token, if they are known |
///
/// The built-in adapters add more:
///
/// | Header | Value |
/// |---|---|
/// | `idem-dead-group` | The consumer group, or the queue on RabbitMQ |
/// | `idem-dead-origin` | The queue on RabbitMQ, `<topic>/<partition>/<offset>` on Kafka, and `<stream>/<entry id>` on Redis |
/// | `idem-first-failure` | The Unix time in milliseconds of the message's first failure, or 0 if that is unknown. Redrives preserve it |
/// | `idem-dead-time` | On RabbitMQ, the Unix time in milliseconds |
/// | `idem-dead-omitted-headers` | On RabbitMQ, the number of headers that did not fit in the frame, if any |
/// | `idem-dead-redrive-topic` | On Kafka, the topic that a redrive copies the record to |
#[derive(Clone, PartialEq, Eq)]
pub struct Reason {
    code: &'static str,
    pub(crate) detail: String,
    pub(crate) may_have_run: bool,
    error: Option<Error>,
}

/// Limits the error text, because AMQP requires all headers of a message to fit in one frame.
const MAX_DETAIL_BYTES: usize = 1024;

impl Reason {
    /// The prefix of every name in [`headers`](Self::headers). Remove these headers when you redrive a message.
    pub const HEADER_PREFIX: &str = "idem-dead-";

    /// The header that holds the [`code`](Self::code).
    pub(crate) const HEADER: &str = "idem-dead-reason";

    pub(crate) const UNPARSABLE: &str = "unparsable";
    pub(crate) const PERMANENT: &str = "permanent";
    pub(crate) const MAX_FAILURES: &str = "max_failures";
    pub(crate) const CRASHED: &str = "crashed";

    pub(crate) fn codes() -> impl Iterator<Item = &'static str> {
        [Self::UNPARSABLE, Self::PERMANENT, Self::MAX_FAILURES, Self::CRASHED]
            .into_iter()
            .chain(TERMINAL.map(ErrorKind::as_str))
    }

    /// Creates the reason for a payload that cannot be parsed. The consumer sets [`may_have_run`](Self::may_have_run)
    /// if the message may have been delivered before.
    pub fn unparsable(detail: impl fmt::Display) -> Self {
        Self { may_have_run: false, ..Self::new(Self::UNPARSABLE, detail, None) }
    }

    pub(crate) fn new(code: &'static str, detail: impl fmt::Display, error: Option<&Error>) -> Self {
        let mut detail = detail.to_string();
        detail.truncate(detail.floor_char_boundary(MAX_DETAIL_BYTES));
        Self { code, detail, may_have_run: true, error: error.cloned() }
    }

    /// Returns `unparsable`, `permanent`, `max_failures`, `crashed`, or the [name](idem_core::ErrorKind::as_str) of an
    /// idem error.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Returns `false` only if no handler has run for this copy of the message: it was unparsable on its first
    /// delivery.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.may_have_run
    }

    /// Returns the headers to add to the dead letter: `reason`, `error` and `may-have-run`, plus `identity` and `fence`
    /// when they are known. Each name starts with [`HEADER_PREFIX`](Self::HEADER_PREFIX).
    #[must_use]
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let mut headers = vec![
            (Self::HEADER, self.code.to_owned()),
            ("idem-dead-error", self.detail.clone()),
            ("idem-dead-may-have-run", self.may_have_run.to_string()),
        ];
        if let Some(error) = &self.error {
            headers.extend(error.identity().map(|identity| ("idem-dead-identity", identity.text().to_owned())));
            headers.extend(error.fence().map(|fence| ("idem-dead-fence", fence.get().to_string())));
        }
        headers
    }
}

/// Joins the text of an error and its causes. Many errors already quote their cause, which is then not repeated.
pub(crate) fn with_causes(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    for cause in iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text.extend([": ", &cause]);
        }
    }
    text
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reason").field("code", &self.code).finish_non_exhaustive()
    }
}
