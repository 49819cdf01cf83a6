//! Deletes expired rows in the background, when calls prompt it.

use std::mem::replace;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use idem_core::store::SweepEnd;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::PostgresError;

/// Deletes one batch. Postgres runs this message as one transaction, so a process that stops meanwhile leaves no row
/// locked.
///
/// The commit waits for no standby, because a lost deletion is harmless. The planner's settings rule out the plans that
/// read the whole table.
pub(crate) const SWEEP: &str = "
    SET LOCAL transaction_isolation = 'read committed'; SET LOCAL synchronous_commit = off;
    SET LOCAL lock_timeout = '100ms'; SET LOCAL statement_timeout = '10s';
    SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off;
    DELETE FROM idem_records WHERE identity = ANY (ARRAY(
        SELECT identity FROM idem_records WHERE expires_at < now() - interval '1 hour'
        ORDER BY expires_at LIMIT 1000 FOR UPDATE SKIP LOCKED))";
const QUERY_CANCELED: &str = "57014";

/// A sweep is due after this many calls, or at the first call after `INTERVAL`.
const CALLS: u32 = 100;
const INTERVAL: Duration = Duration::from_mins(1);
/// The pause after a sweep, as a multiple of its duration. While a snapshot is open, as during a dump, each sweep has
/// to pass the rows that all earlier ones have deleted.
const PAUSE: u32 = 5;

#[derive(Debug, Default)]
pub(crate) struct Sweeper(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of calls since the last sweep began.
    calls: u32,
    /// Cancelled when the running sweep ends.
    running: Option<CancellationToken>,
    has_warned: bool,
    /// When the pause after the last sweep ends.
    paused_until: Option<Instant>,
}

impl Sweeper {
    /// Counts a call, and returns a sweep if one is due. The caller then runs [`SWEEP`].
    pub(crate) fn on_call(&self) -> Option<Sweep> {
        let mut state = lock(&self.0);
        state.calls = state.calls.saturating_add(1);
        let wait = if state.calls >= CALLS { Duration::ZERO } else { INTERVAL };
        if state.running.is_some() || state.paused_until.is_some_and(|until| Instant::now() < until + wait) {
            return None;
        }
        state.calls = 0;
        state.running = Some(CancellationToken::new());
        Some(Sweep { state: Arc::clone(&self.0), started_at: Instant::now(), has_failed: false })
    }

    pub(crate) fn sweep_end(&self) -> Option<SweepEnd> {
        Some(Box::pin(lock(&self.0).running.clone()?.cancelled_owned()))
    }
}

/// A running sweep. It ends when it is dropped, which also happens if its runtime shuts down.
pub(crate) struct Sweep {
    state: Arc<Mutex<State>>,
    started_at: Instant,
    has_failed: bool,
}

impl Sweep {
    /// Ends the sweep with the result of [`SWEEP`].
    pub(crate) fn end(mut self, result: &Result<(), PostgresError>) {
        let Err(error) = result else { return };
        self.has_failed = true;
        // Calls report an outage themselves, but they can succeed without a grant or the expiry index.
        let is_lasting = error.advice().is_some() || error.sqlstate() == Some(QUERY_CANCELED);
        if is_lasting && !replace(&mut lock(&self.state).has_warned, true) {
            tracing::warn!(%error, "cannot delete expired records");
        }
    }
}

impl Drop for Sweep {
    fn drop(&mut self) {
        // A sweep can seem to take hours if its runtime stops between calls.
        let pause = if self.has_failed { INTERVAL } else { INTERVAL.min(self.started_at.elapsed() * PAUSE) };
        let mut state = lock(&self.state);
        if let Some(running) = state.running.take() {
            running.cancel();
        }
        state.paused_until = Some(Instant::now() + pause);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
