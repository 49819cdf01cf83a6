//! The retry state of one message.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::disposition::Reason;

/// How often a message has been retried and has failed. A new message starts with the default.
///
/// A broker's delivery count cannot replace this, because it includes conflicts and outages. To preserve the history
/// between deliveries, store its `Display` output and restore it with [`parse`](Self::parse). That format is stable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct History {
    pub(crate) failures: u32,
    pub(crate) retries: u32,
    /// The Unix time of the first retry or the latest store outage, in milliseconds.
    since: u64,
    /// The number of deliveries that ended without a result since the handler last failed without crashing.
    pub(crate) crashes: u32,
    /// The reason code of a dead letter that has yet to be written.
    pub(crate) verdict: Option<&'static str>,
    /// The Unix time of the first retry, once `since` has been overwritten with the time of an outage.
    first: Option<u64>,
}

impl History {
    /// Restores a history from its `Display` output, or returns `None` if `text` is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(':');
        Some(Self {
            failures: fields.next()?.parse().ok()?,
            retries: fields.next()?.parse().ok()?,
            since: fields.next()?.parse().ok()?,
            crashes: fields.next().and_then(|crashes| crashes.parse().ok()).unwrap_or(0),
            verdict: fields.next().and_then(|verdict| Reason::codes().find(|code| *code == verdict)),
            first: fields.next().and_then(|first| first.parse().ok()),
        })
    }

    /// Counts a retry and returns the number of earlier ones.
    pub(crate) fn count_retry(&mut self) -> u32 {
        let earlier = self.retries;
        if earlier == 0 {
            self.since = unix_millis();
        }
        self.retries = earlier.saturating_add(1);
        earlier
    }

    pub(crate) fn first_retry(self) -> Option<u64> {
        self.first.or((self.retries > 0).then_some(self.since))
    }

    pub(crate) fn restart_age(&mut self) {
        self.first = self.first_retry();
        self.since = unix_millis();
    }

    pub(crate) fn is_older_than(self, age: Duration) -> bool {
        self.retries > 0 && Duration::from_millis(unix_millis().saturating_sub(self.since)) >= age
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.failures, self.retries, self.since)?;
        if self.crashes > 0 || self.verdict.is_some() || self.first.is_some() {
            write!(f, ":{}:{}", self.crashes, self.verdict.unwrap_or_default())?;
        }
        self.first.map_or(Ok(()), |first| write!(f, ":{first}"))
    }
}

pub(crate) fn unix_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}
