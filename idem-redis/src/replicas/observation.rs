//! What one reply to `INFO` shows about a primary's replicas.

use std::time::{Duration, Instant};

use crate::info::Info;

/// If nobody has looked for this long, a slow replica may have caught up and been promoted unnoticed.
pub(super) const MAX_AGE: Duration = Duration::from_secs(3);

pub(super) struct Observation {
    pub(super) at: Instant,
    pub(super) listed: Listed,
    /// How often a replica has connected to the server.
    pub(super) syncs: u64,
}

impl Observation {
    pub(super) fn of(info: &Info, at: Instant) -> Self {
        let syncs = ["sync_full", "sync_partial_ok"].into_iter().filter_map(|name| info.number(name)).sum();
        Self { at, listed: Listed::of(info), syncs }
    }

    pub(super) fn is_old(&self, now: Instant) -> bool {
        now - self.at >= MAX_AGE
    }

    /// Returns whether a replica has left since `earlier`, or since the server started. That includes one that also
    /// connected in that time.
    pub(super) fn lacks_replica_since(&self, earlier: Option<&Self>) -> bool {
        let (connected, syncs) = earlier.map_or((0, 0), |earlier| (earlier.listed.connected, earlier.syncs));
        u64::from(self.listed.connected) < u64::from(connected) + self.syncs.saturating_sub(syncs)
    }
}

/// The replicas that `INFO replication` lists.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Listed {
    /// All replicas, even those that are still receiving their snapshot.
    pub(super) connected: u8,
    /// Those that have received their snapshot, and have replied lately.
    pub(super) responsive: u8,
    /// Those of them that have also loaded it.
    pub(super) in_sync: u8,
}

impl Listed {
    fn of(info: &Info) -> Self {
        let mut listed = Self::default();
        let has_writes = info.number("master_repl_offset") > Some(0);
        for line in (0..u8::MAX).map_while(|index| info.field(&format!("slave{index}"))) {
            let value = |name| line.split(',').find_map(|pair| pair.strip_prefix(name));
            // A backup announces no port. Nor does a replica whose address a managed service hides.
            if value("port=") == Some("0") && value("ip=") != Some("0.0.0.0") {
                continue;
            }
            listed.connected += 1;
            // A replica reports its offset once per second.
            if value("state=") == Some("online") && matches!(value("lag="), None | Some("0" | "1")) {
                listed.responsive += 1;
                listed.in_sync += u8::from(!has_writes || value("offset=") != Some("0"));
            }
        }
        listed
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{HEALTHY, info};
    use super::*;

    #[test]
    fn only_a_replica_that_can_acknowledge_a_write_is_awaited() {
        for (line, connected, responsive, in_sync) in [
            (HEALTHY, 1, 1, 1),
            ("ip=10.0.0.1,port=6379,state=online,offset=90,lag=2", 1, 0, 0),
            ("ip=10.0.0.1,port=6379,state=wait_bgsave,offset=0,lag=0", 1, 0, 0),
            // It is loading its snapshot.
            ("ip=10.0.0.1,port=6379,state=online,offset=0,lag=0", 1, 1, 0),
            // A managed service hides its address and offset.
            ("ip=0.0.0.0,port=0,state=online,offset=0,lag=0", 1, 1, 0),
            // A backup.
            ("ip=10.0.0.1,port=0,state=online,offset=0,lag=0", 0, 0, 0),
        ] {
            assert_eq!(Listed::of(&info(&[line])), Listed { connected, responsive, in_sync }, "{line}");
        }
    }
}
