//! What to do with a message after its handler has returned.

use std::fmt;
use std::time::Duration;

use idem_core::Error;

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

/// Why a message is dead-lettered. Its `Debug` output omits the error text and the identity.
#[derive(Clone, PartialEq, Eq)]
pub struct Reason {
    code: &'static str,
    detail: String,
    may_have_run: bool,
    error: Option<Error>,
}

/// AMQP requires all headers of a message to fit in one frame.
const MAX_DETAIL_BYTES: usize = 1024;

impl Reason {
    /// The prefix of every name in [`headers`](Self::headers). Remove these headers when you redrive a message.
    pub const HEADER_PREFIX: &str = "idem-dead-";

    pub(crate) const UNPARSABLE: &str = "unparsable";
    pub(crate) const PERMANENT: &str = "permanent";
    pub(crate) const MAX_FAILURES: &str = "max_failures";

    /// Creates the reason for a payload that cannot be parsed.
    pub fn unparsable(detail: impl fmt::Display) -> Self {
        Self { may_have_run: false, ..Self::new(Self::UNPARSABLE, detail, None) }
    }

    pub(crate) fn new(code: &'static str, detail: impl fmt::Display, error: Option<&Error>) -> Self {
        let mut detail = detail.to_string();
        if let Some(end) = (0..=MAX_DETAIL_BYTES).rfind(|end| detail.is_char_boundary(*end)) {
            detail.truncate(end);
        }
        let may_have_run = code == Self::MAX_FAILURES || error.is_none_or(Error::may_have_run);
        Self { code, detail, may_have_run, error: error.cloned() }
    }

    /// Returns `unparsable`, `permanent`, `max_failures`, or the [name](idem_core::ErrorKind::as_str) of an idem error.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// Returns `false` only if the message was rejected before the failing operation started.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.may_have_run
    }

    /// Returns the headers to add to the dead letter: `reason`, `error` and `may-have-run`, plus `identity` and `fence`
    /// when they are known. Each name starts with [`HEADER_PREFIX`](Self::HEADER_PREFIX).
    #[must_use]
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let mut headers = vec![
            ("idem-dead-reason", self.code.to_owned()),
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

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reason").field("code", &self.code).finish_non_exhaustive()
    }
}
