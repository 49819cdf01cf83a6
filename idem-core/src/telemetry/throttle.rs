//! Rate-limits warnings.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::clock::Instant;

const INTERVAL: Duration = Duration::from_mins(1);

/// Lets a warning through once a minute. A fault usually affects many calls, which would otherwise flood the log.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    /// Returns whether to log the warning now.
    pub fn is_due(&self) -> bool {
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned.is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }
}
