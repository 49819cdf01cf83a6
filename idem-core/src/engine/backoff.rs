//! Exponential backoff with jitter.

use std::time::Duration;

use crate::seeded::jitter;

const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The pauses between the tries of one request.
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) fn new() -> Self {
        Self(FIRST_PAUSE)
    }

    /// Returns the longest that the next pause can take.
    pub(super) fn limit(&self) -> Duration {
        self.0
    }

    pub(super) async fn pause(&mut self) {
        tokio::time::sleep(jitter(self.0 / 2..=self.0)).await;
        self.0 = (self.0 * 2).min(LONGEST_PAUSE);
    }
}
