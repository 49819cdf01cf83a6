//! Reports the age of the oldest running body or handler. Only idem's own crates may use this module.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::facade::Gauge;

/// How many of the running tasks started at each instant.
pub type Starts = Mutex<BTreeMap<Instant, usize>>;

/// A gauge for the age of the oldest running task.
#[derive(Debug)]
pub struct Oldest {
    starts: Arc<Starts>,
    gauge: Gauge,
}

/// Counts a task as running until it is dropped, which also updates the gauge.
#[derive(Debug)]
pub struct Running(Arc<Oldest>, Instant);

impl Oldest {
    /// Creates a reporter. Reporters that update the same series must share `starts`.
    #[must_use]
    pub fn new(starts: Arc<Starts>, gauge: Gauge) -> Arc<Self> {
        Arc::new(Self { starts, gauge })
    }

    /// Registers a task that has been running since `start`.
    #[must_use]
    pub fn register(self: &Arc<Self>, start: Instant) -> Running {
        *self.lock().entry(start).or_default() += 1;
        Running(Arc::clone(self), start)
    }

    /// Updates the gauge.
    pub fn report(&self) {
        // The lock is held while setting the gauge, so that an older value cannot overwrite a newer one.
        let starts = self.lock();
        self.gauge.set(starts.keys().next().map_or(0.0, |start| start.elapsed().as_secs_f64()));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Instant, usize>> {
        self.starts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.0.report();
    }
}
