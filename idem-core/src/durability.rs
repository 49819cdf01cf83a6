//! Durability levels: what a call waits for after the store has acknowledged a write.

use std::time::Duration;

const MIN_TIMEOUT: Duration = Duration::from_millis(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(25);

/// How safely a write must be stored before a call relies on it. See [`Policy::durability`](crate::Policy::durability).
///
/// Redis acknowledges a write before a replica or a disk has it, so a failover or a host crash can lose a result that
/// a caller has already received. The stronger levels close that window, at the cost of one more round trip per write.
///
/// A `timeout` must be at least 1 ms, and at most a quarter of the lease or 25 s, whichever is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Durability {
    /// The store has acknowledged the write. Every store supports this level.
    #[default]
    Acknowledged,
    /// Replicas have received the write (`WAIT` on Redis). This protects against a failover.
    Replicated {
        /// The number of replicas to wait for. Count every replica that could be promoted.
        replicas: u8,
        /// How long to wait for them.
        timeout: Duration,
    },
    /// The primary has flushed the write to disk (`WAITAOF` on Redis 7.2 or later and on Valkey). This protects
    /// against a host crash, but not against a failover.
    Fsynced {
        /// How long to wait for the disk. Allow at least 2 s with `appendfsync everysec`.
        timeout: Duration,
    },
}

impl Durability {
    /// Returns how long a store waits for a write to reach this level, which is zero for `Acknowledged`.
    #[must_use]
    pub const fn timeout(self) -> Duration {
        match self {
            Self::Acknowledged => Duration::ZERO,
            Self::Replicated { timeout, .. } | Self::Fsynced { timeout } => timeout,
        }
    }

    /// A confirmation can take two timeouts, which must leave enough of the lease to start the body.
    pub(crate) const fn is_valid_for(self, lease: Duration) -> bool {
        let timeout = self.timeout().as_nanos();
        match self {
            Self::Acknowledged => true,
            Self::Replicated { replicas: 0, .. } => false,
            _ => {
                timeout >= MIN_TIMEOUT.as_nanos()
                    && timeout <= MAX_TIMEOUT.as_nanos()
                    && timeout * 4 <= lease.as_nanos()
            }
        }
    }
}
