//! Lets the processes that share a file take turns.
//!
//! SQLite's lock has no queue, so a process with a backlog would take it again before any other has noticed that it
//! was free. Waiting processes therefore poll often, and a busy one regularly pauses for longer than their interval.

use std::thread;
use std::time::{Duration, Instant};

use crate::error::SqliteError;

/// How long the store waits for a lock at a time. In between, it releases its own and serves the requests that only read.
pub(crate) const LOCK_WAIT: Duration = Duration::from_millis(20);

const POLL_INTERVAL: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration::from_millis(3);
/// How long a process works between pauses if it seems to be alone. A newcomer waits at most about this long.
const LONG_TURN: Duration = Duration::from_millis(100);
/// The same for a process that has had to wait within the last `CONTENTION_MEMORY`.
const SHORT_TURN: Duration = Duration::from_millis(10);
const CONTENTION_MEMORY: Duration = Duration::from_secs(1);

/// Repeats `attempt` while another connection holds a conflicting lock, but not after `deadline`.
pub(crate) fn retry_while_busy<T>(
    deadline: Instant,
    mut attempt: impl FnMut() -> Result<T, SqliteError>,
) -> Result<T, SqliteError> {
    loop {
        match attempt() {
            Err(error) if error.is_busy() && Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// The recent use of the write lock by one store.
pub(crate) struct Turns {
    /// When the current series of transactions began.
    began_at: Instant,
    unlocked_at: Instant,
    contended_until: Instant,
}

impl Turns {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self { began_at: now, unlocked_at: now, contended_until: now }
    }

    /// Pauses if the store's turn is over, and then takes the lock with `attempt`.
    pub(crate) fn lock<T>(&mut self, mut attempt: impl FnMut() -> Result<T, SqliteError>) -> Result<T, SqliteError> {
        let turn = if Instant::now() < self.contended_until { SHORT_TURN } else { LONG_TURN };
        let idle = self.unlocked_at.elapsed();
        if idle >= PAUSE || self.began_at.elapsed() >= turn {
            thread::sleep(PAUSE.saturating_sub(idle));
            self.began_at = Instant::now();
        }
        retry_while_busy(Instant::now() + LOCK_WAIT, || {
            let result = attempt();
            if result.as_ref().is_err_and(SqliteError::is_busy) {
                self.began_at = Instant::now();
                self.contended_until = self.began_at + CONTENTION_MEMORY;
            }
            result
        })
    }

    /// Notes the end of a transaction. `was_busy` says whether the lock of another connection has made it fail.
    pub(crate) fn on_unlock(&mut self, was_busy: bool) {
        self.unlocked_at = Instant::now();
        if was_busy {
            self.contended_until = self.unlocked_at + CONTENTION_MEMORY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how long a store with a backlog leaves the lock free after holding it for `held`.
    fn gap_after(held: Duration, was_busy: bool) -> Duration {
        let mut turns = Turns::new();
        turns.lock(|| Ok(())).unwrap();
        thread::sleep(held);
        let unlocked_at = Instant::now();
        turns.on_unlock(was_busy);
        turns.lock(|| Ok(unlocked_at.elapsed())).unwrap()
    }

    #[test]
    fn after_its_turn_a_store_pauses_for_longer_than_the_others_poll() {
        assert!(gap_after(LONG_TURN, false) > 2 * POLL_INTERVAL);
    }

    #[test]
    fn a_store_that_has_met_another_takes_short_turns() {
        assert!(gap_after(SHORT_TURN, true) > 2 * POLL_INTERVAL);
    }
}
