//! Limits the rate of connection attempts while they fail.

use std::time::{Duration, Instant};

use idem_core::timing;

use crate::error::RequestError;

/// After a failure to connect, requests fail immediately until the next attempt. The delay is 1% of the outage's
/// duration so far, clamped to these bounds. Jitter then shortens it by up to half.
const MIN_BACKOFF: Duration = timing::CONNECT_BACKOFF;
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// The last of a series of failed attempts.
#[derive(Clone)]
pub(super) struct Backoff {
    error: RequestError,
    failing_since: Instant,
    retry_at: Instant,
}

impl Backoff {
    pub(super) fn after(error: &RequestError, previous: Option<&Self>) -> Self {
        let failing_since = previous.map_or_else(Instant::now, |previous| previous.failing_since);
        let delay = (failing_since.elapsed() / 100).clamp(MIN_BACKOFF, MAX_BACKOFF);
        let retry_at = Instant::now() + rand::random_range(delay / 2..=delay);
        Self { error: error.clone(), failing_since, retry_at }
    }

    /// Fails with the last error until the next attempt is due.
    pub(super) fn check(&self) -> Result<(), RequestError> {
        if Instant::now() < self.retry_at { Err(self.error.clone()) } else { Ok(()) }
    }
}
