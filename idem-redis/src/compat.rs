//! Options of the first release, c11a728.

use std::num::NonZeroUsize;

use crate::RedisStoreBuilder;

#[doc(hidden)]
impl RedisStoreBuilder {
    #[deprecated(note = "use `scripts_only` instead of `fast_claim(false)`")]
    pub fn fast_claim(mut self, enabled: bool) -> Self {
        self.scripts_only = !enabled;
        self
    }

    #[deprecated(note = "has no effect: concurrent commands are pipelined on one connection")]
    pub fn lanes(self, lanes: NonZeroUsize) -> Self {
        tracing::warn!(lanes, "`lanes` has no effect: concurrent commands are pipelined on one connection");
        self
    }
}
