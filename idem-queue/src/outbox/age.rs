//! Tracks the oldest row of the outbox.
//!
//! An old snapshot, as during a dump, keeps the published rows in the index. A search from the beginning of the table
//! has to pass all of them, so most searches resume at the row that the previous one found.

use std::time::Duration;

use tokio::time::Instant;

/// How often a search starts at the beginning anyway, because a row with a lower id can commit late.
const RESTART_INTERVAL: Duration = Duration::from_secs(10);

/// The age of the oldest row when it was last queried.
pub(super) struct Age {
    pub(super) seconds: f64,
    pub(super) measured_at: Instant,
    oldest_id: Option<i64>,
    restarted_at: Instant,
}

impl Age {
    pub(super) fn new() -> Self {
        Self { seconds: 0.0, measured_at: Instant::now(), oldest_id: None, restarted_at: Instant::now() }
    }

    /// Returns the id at which the next search starts.
    pub(super) fn first_id(&mut self) -> i64 {
        self.oldest_id.filter(|_| self.restarted_at.elapsed() < RESTART_INTERVAL).unwrap_or_else(|| {
            self.restarted_at = Instant::now();
            i64::MIN
        })
    }

    /// Records what a search has found. If it found no row, the next one starts at the beginning.
    pub(super) fn record(&mut self, id: Option<i64>, seconds: Option<f64>) {
        self.oldest_id = id;
        self.seconds = seconds.unwrap_or(0.0);
        self.measured_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_resumes_until_it_finds_nothing_or_the_interval_has_passed() {
        let mut age = Age::new();
        age.record(Some(7), Some(1.0));
        assert_eq!(age.first_id(), 7);
        age.restarted_at -= RESTART_INTERVAL;
        assert_eq!([age.first_id(), age.first_id()], [i64::MIN, 7]);
        age.record(None, None);
        assert_eq!(age.first_id(), i64::MIN);
    }
}
