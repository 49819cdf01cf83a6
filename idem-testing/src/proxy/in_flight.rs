//! Tracks which of the proxies' connections are waiting for their servers. A simulation and its proxies share a thread.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// When a connection's latest request was read, unless the server has sent something since then.
type SentAt = Mutex<Option<Instant>>;

thread_local! {
    static CONNECTIONS: RefCell<Vec<Weak<SentAt>>> = const { RefCell::new(Vec::new()) };
}

/// The state of one connection, which is tracked until this is dropped.
pub(super) struct InFlight(Arc<SentAt>);

impl InFlight {
    pub(super) fn register() -> Self {
        let sent_at = Arc::default();
        CONNECTIONS.with_borrow_mut(|connections| {
            connections.retain(|connection| connection.strong_count() > 0);
            connections.push(Arc::downgrade(&sent_at));
        });
        Self(sent_at)
    }

    pub(super) fn set(&self, is_waiting: bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = is_waiting.then(Instant::now);
    }
}

pub(crate) fn has_request_younger_than(age: Duration) -> bool {
    let sent_at = |connection: &Weak<SentAt>| *connection.upgrade()?.lock().unwrap_or_else(PoisonError::into_inner);
    CONNECTIONS.with_borrow(|connections| connections.iter().filter_map(sent_at).any(|sent| sent.elapsed() < age))
}
