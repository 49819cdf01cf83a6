//! Limits the number of Postgres backends that are stuck in writes which a store or a pool's calls have abandoned.
//!
//! A commit that waits for a synchronous standby keeps its backend after the client disconnects, and cancelling it
//! would expose an unreplicated write. To recognize such backends, each write holds an advisory lock on a unique
//! number, its *tag*. Once the budget of abandoned writes is used up, writes resume only after the server reports that
//! some of their locks are gone. A new primary has none of those locks, so writes resume after a failover.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{error, fmt};

use idem_core::store::unique_id;
use tokio::time::Instant;

/// How long to reject writes before querying the server again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Builds a query that returns those of the comma-separated tags `$1` that are still locked. A backend that only waits
/// for its vanished client does not count, because it is no sign that new writes would get stuck.
macro_rules! running {
    ($condition:literal) => {
        concat!(
            "SELECT convert_to(tag, 'UTF8') FROM unnest(string_to_array(encode($1, 'escape'), ',')) AS tag
            WHERE tag::bigint IN (
                SELECT (classid::bigint << 32) | objid::bigint FROM pg_locks LEFT JOIN pg_stat_activity USING (pid)
                WHERE locktype = 'advisory' AND wait_event_type IS DISTINCT FROM 'Client'",
            $condition,
            ")"
        )
    };
}

pub(crate) const RUNNING: &str = running!("");

/// Like [`RUNNING`], for transactions that enable the server's check for a closed connection. A commit whose deferred
/// constraint or trigger is still running does not count, because that check soon ends it, and other calls may not need
/// what it waits for. The server's own interval may be too long for that, however.
pub(crate) const RUNNING_DESPITE_CHECK: &str = running!(
    " AND (query LIKE 'CLOSE idem%' AND coalesce(wait_event_type, '') IN ('', 'Lock', 'Timeout', 'Extension') AND (
        SELECT setting::int <= 30000 FROM pg_settings WHERE name = 'client_connection_check_interval')) IS NOT TRUE"
);

/// Returns a tag that fits in a `bigint`.
pub(crate) fn new_tag() -> String {
    (unique_id() % (1 << 63)).to_string()
}

/// The writes that got no reply and may still occupy a backend.
#[derive(Debug)]
pub(crate) struct Abandoned {
    /// The number of abandoned writes at which writing stops. Writes that are already in flight can exceed it, by at
    /// most the size of the pool.
    budget: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    tags: Vec<String>,
    /// When the server confirmed that the budget is used up.
    stalled_at: Option<Instant>,
}

pub(crate) enum Budget {
    Available,
    Exhausted,
    /// The server must be queried with [`RUNNING`].
    Uncertain {
        tags: Vec<String>,
        #[allow(dead_code, reason = "only the store reads it")]
        was_exhausted: bool,
    },
}

impl Abandoned {
    pub(crate) fn with_budget(budget: usize) -> Self {
        Self { budget, state: Mutex::default() }
    }

    pub(crate) fn add(&self, tag: Option<&str>) {
        self.state().tags.extend(tag.map(str::to_owned));
    }

    pub(crate) fn budget(&self) -> Budget {
        let mut state = self.state();
        if state.tags.len() < self.budget {
            Budget::Available
        } else if state.stalled_at.is_some_and(|at| at.elapsed() < RECHECK_INTERVAL) {
            Budget::Exhausted
        } else {
            Budget::Uncertain { tags: state.tags.clone(), was_exhausted: state.stalled_at.take().is_some() }
        }
    }

    /// Forgets the `queried` writes that are no longer `running`.
    pub(crate) fn update(&self, queried: &[String], running: &[Vec<u8>]) {
        let mut state = self.state();
        state.tags.retain(|tag| !queried.contains(tag) || running.iter().any(|row| row == tag.as_bytes()));
        state.stalled_at = (running.len() >= self.budget).then(Instant::now);
    }

    /// Assumes that the `queried` writes have finished, because this role cannot read the system views. If they stayed
    /// counted, writes would never resume.
    pub(crate) fn forget_unreadable(&self, queried: &[String]) {
        tracing::warn!("cannot limit abandoned writes; grant SELECT on pg_locks and pg_stat_activity");
        self.update(queried, &[]);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A write was not sent because the budget is used up.
#[derive(Debug)]
pub(crate) struct Stalled;

impl fmt::Display for Stalled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "earlier writes are still waiting in Postgres; check its synchronous standbys, its locks and its disk",
        )
    }
}

impl error::Error for Stalled {}
