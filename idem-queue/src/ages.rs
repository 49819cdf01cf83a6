//! Reports the age of the oldest running handler.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use idem_core::metrics::QUEUE_OLDEST_HANDLER_SECONDS;
use idem_core::metrics::facade::gauge;
use idem_core::metrics::oldest::{Oldest, Starts};

/// The start times of each queue's running handlers. Consumers of one queue share a metric series, so an idle consumer
/// must not overwrite the age that a stuck one reports.
static QUEUES: Mutex<BTreeMap<String, Weak<Starts>>> = Mutex::new(BTreeMap::new());

pub(crate) fn oldest_handler(queue: &str) -> Arc<Oldest> {
    let mut queues = lock(&QUEUES);
    queues.retain(|_, starts| starts.strong_count() > 0);
    let starts = queues.get(queue).and_then(Weak::upgrade).unwrap_or_default();
    queues.insert(queue.to_owned(), Arc::downgrade(&starts));
    Oldest::new(starts, gauge(QUEUE_OLDEST_HANDLER_SECONDS, &[("queue", queue.to_owned().into())]))
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
