//! Tells admission control when a caller stops waiting for a detached call. Not public API.
//!
//! Admission control treats callers that give up as a sign of overload. A detached call keeps running without its
//! caller, so the call itself cannot report this.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Call, Operation};
use crate::clock::Instant;
use crate::telemetry::instruments::Instruments;

/// A guard held by the caller of a detached call. Dropping it before the call has [ended](Self::on_end) counts as
/// giving up.
#[derive(Default)]
pub struct Caller(Option<Waiting>);

struct Waiting {
    instruments: Arc<Instruments>,
    since: Instant,
    /// A caller that leaves sooner is treated as fire-and-forget, so it does not count as giving up.
    min_wait: Duration,
}

impl Caller {
    /// Notes that the caller has its result.
    pub fn on_end(&mut self) {
        self.0 = None;
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        if let Some(waiting) = self.0.take().filter(|waiting| waiting.since.elapsed() >= waiting.min_wait) {
            waiting.instruments.impatience.on_give_up(waiting.since, false);
        }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Caller")
    }
}

impl Operation {
    /// Starts waiting for a detached call of this operation.
    #[doc(hidden)]
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller(self.engine.as_ref().and_then(|engine| {
            let instruments = engine.instrumentation().existing(&self.name)?;
            Some(Waiting { instruments, since: Instant::now(), min_wait: engine.store().timeout() / 10 })
        }))
    }
}

impl Call {
    /// Starts waiting for this call, which is about to be detached.
    #[doc(hidden)]
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.operation.caller()
    }
}
