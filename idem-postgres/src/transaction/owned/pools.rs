//! What the calls on one pool share. A driver's pool has no room for this, so a global map holds it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::session::Session;
use crate::abandoned::Abandoned;
use crate::sweep::Sweeper;

/// The shortest time between two connections that a pool closes because their server accepts no writes.
const REPLACEMENT_PAUSE: Duration = Duration::from_millis(500);

static POOLS: Mutex<BTreeMap<usize, Entry>> = Mutex::new(BTreeMap::new());

struct Entry {
    state: Arc<PoolState>,
    is_alive: Box<dyn FnMut() -> bool + Send>,
}

pub(super) struct PoolState {
    /// The transactions whose claim or commit has timed out.
    pub(super) abandoned: Abandoned,
    pub(super) sweeper: Sweeper,
    /// Whether the server has rejected `client_connection_check_interval`.
    pub(super) rejects_check: AtomicBool,
    replaced_at: Mutex<Option<Instant>>,
}

impl PoolState {
    pub(super) fn of<S: Session>(pool: &S::Pool) -> Arc<Self> {
        let id = S::pool_id(pool);
        let mut pools = POOLS.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = pools.get_mut(&id)
            && (entry.is_alive)()
        {
            return Arc::clone(&entry.state);
        }
        let state = Arc::new(Self {
            // Every transaction that is already open can stall too, so a larger budget would let the server's sessions
            // exceed twice the pool's size.
            abandoned: Abandoned::with_budget(1),
            sweeper: Sweeper::default(),
            rejects_check: AtomicBool::new(false),
            replaced_at: Mutex::default(),
        });
        pools.retain(|_, entry| (entry.is_alive)());
        pools.insert(id, Entry { state: Arc::clone(&state), is_alive: Box::new(S::watch(pool)) });
        state
    }

    /// Returns whether to close a connection whose server accepts no writes. If so, the next pause begins.
    pub(super) fn may_replace(&self) -> bool {
        let mut replaced_at = self.replaced_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = replaced_at.is_none_or(|at| at.elapsed() >= REPLACEMENT_PAUSE);
        if is_due {
            *replaced_at = Some(Instant::now());
        }
        is_due
    }
}
