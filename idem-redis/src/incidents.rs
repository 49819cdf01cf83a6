//! Counts the events in which a server may have lost records: restarts, failovers, evictions and flushes.
//!
//! A lost record causes no error, because the next duplicate simply runs. The loss has to be inferred instead, from the
//! `INFO` replies and the changes of primary that the rest of the store reports to this module.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use idem_core::metrics::STORE_INCIDENTS;
use idem_core::metrics::facade::counter;

use crate::address::Address;
use crate::info::{Info, field};

const REASONS: [&str; 4] = ["restart", "failover", "eviction", "flush"];

/// For this long after a failover, a report of the old primary is assumed to be stale rather than a second failover.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Incidents(Mutex<History>);

#[derive(Default)]
struct History {
    /// The last observation of each primary.
    last: HashMap<Option<Address>, Observation>,
    /// Each promoted primary's predecessor, and when the failover was counted.
    predecessors: HashMap<Address, (Address, Instant)>,
}

/// One observation of a primary.
#[derive(Debug, Clone)]
struct Observation {
    at: Instant,
    run_id: String,
    uptime: Duration,
    replid: String,
    /// The replication id of the previous primary, whose data this server has inherited.
    previous_replid: Option<String>,
    evicted: u64,
}

impl Incidents {
    /// Compares `info` with the previous observation of the server at `address`.
    pub(crate) fn observe(&self, address: Option<Address>, info: &Info) {
        register();
        let Some(Role::Primary(current)) = Role::parse(&info.0) else { return };
        let reason = self.history().observe(address, current);
        if let Some(reason) = reason {
            count(reason);
        }
    }

    /// Records that discovery found `new` in place of the primary `old`.
    pub(crate) fn primary_changed(&self, old: &Address, new: &Address) {
        if self.history().replace(old, new) {
            count("failover");
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl History {
    fn observe(&mut self, address: Option<Address>, current: Observation) -> Option<&'static str> {
        let reason = if let Some(previous) = self.last.get(&address) {
            current.reason_since(previous)
        } else {
            // This address is new. A redirect can lead to a promoted replica before the slot map shows the failover, so
            // check whether this server has inherited the replication id of a known primary.
            let old = self.last.iter().find(|(_, other)| current.previous_replid.as_ref() == Some(&other.replid));
            let change = old.and_then(|(old, _)| old.clone()).zip(address.as_ref());
            change.is_some_and(|(old, new)| self.replace(&old, new)).then_some("failover")
        };
        self.last.insert(address, current);
        reason
    }

    /// Records that `new` has replaced `old` as a primary. Returns whether this failover has not been counted yet.
    fn replace(&mut self, old: &Address, new: &Address) -> bool {
        let counted = |old, new| self.predecessors.get(new).filter(|(known, _)| known == old).map(|(_, at)| at);
        if counted(old, new).is_some() || counted(new, old).is_some_and(|at| at.elapsed() < PROPAGATION_DELAY) {
            return false;
        }
        self.predecessors.remove(old);
        self.predecessors.insert(new.clone(), (old.clone(), Instant::now()));
        self.last.retain(|address, _| ![Some(old), Some(new)].contains(&address.as_ref()));
        true
    }
}

pub(crate) fn count(reason: &'static str) {
    counter(STORE_INCIDENTS, &[("reason", reason.into())]).increment(1);
    tracing::warn!(reason, "the Redis server may have lost records, so duplicates of completed calls may run again");
}

/// Registers every counter at zero, because Prometheus does not treat a series' first value as an increase.
fn register() {
    for reason in REASONS {
        counter(STORE_INCIDENTS, &[("reason", reason.into())]).increment(0);
    }
}

enum Role {
    Primary(Observation),
    /// A replica or a sentinel.
    Other,
}

impl Role {
    /// Parses an `INFO` reply. Returns `None` if it lacks the fields that Redis and Valkey report.
    fn parse(info: &str) -> Option<Self> {
        let field = |name| field(info, name);
        if info.contains("_mode:sentinel") || field("role")? != "master" {
            return Some(Self::Other);
        }
        Some(Self::Primary(Observation {
            at: Instant::now(),
            run_id: field("run_id")?.to_owned(),
            uptime: Duration::from_secs(field("uptime_in_seconds")?.parse().ok()?),
            replid: field("master_replid")?.to_owned(),
            previous_replid: Some(field("master_replid2")?)
                .filter(|id| id.bytes().any(|digit| digit != b'0'))
                .map(str::to_owned),
            evicted: field("evicted_keys")?.parse().ok()?,
        }))
    }
}

impl Observation {
    /// Returns why records may have been lost since the observation `previous`.
    fn reason_since(&self, previous: &Self) -> Option<&'static str> {
        if self.run_id != previous.run_id {
            // A different process is replying. If it started after the last observation, the server has restarted.
            // Otherwise, another server has taken over. Both change the replication id, so only the uptime
            // distinguishes them. The extra second allows for its rounding.
            let has_restarted = self.uptime <= self.at.duration_since(previous.at) + Duration::from_secs(1);
            return Some(if has_restarted { "restart" } else { "failover" });
        }
        // A primary also changes its replication id when it gets its first replica, and after an hour without any. In
        // those cases it has no previous id, whereas after a failover it does.
        if self.replid != previous.replid && self.previous_replid.is_some() {
            return Some("failover");
        }
        (self.evicted > previous.evicted).then_some("eviction")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_role(role: &str, run_id: &str, replids: (&str, &str), evicted: u64) -> Option<Role> {
        Role::parse(&format!(
            "# Server\r\nredis_version:7.0.15\r\nrun_id:{run_id}\r\nuptime_in_seconds:100\r\n# Replication\r\nrole:{role}\r\n\
             master_replid:{}\r\nmaster_replid2:{}\r\n# Stats\r\nevicted_keys:{evicted}\r\n",
            replids.0, replids.1,
        ))
    }

    fn observation(run_id: &str, replids: (&str, &str), evicted: u64) -> Observation {
        match parse_role("master", run_id, replids, evicted) {
            Some(Role::Primary(observation)) => observation,
            _ => panic!("a primary's"),
        }
    }

    #[test]
    fn evictions_failovers_and_restarts_are_distinguished_from_harmless_changes() {
        let previous = observation("a", ("x", "000"), 7);
        let since = |current: Observation| current.reason_since(&previous);
        assert_eq!(since(observation("a", ("x", "000"), 7)), None);
        assert_eq!(since(observation("a", ("x", "000"), 8)), Some("eviction"));
        assert_eq!(since(observation("a", ("x", "000"), 0)), None, "its statistics were reset");
        assert_eq!(since(observation("a", ("y", "x"), 7)), Some("failover"), "it was a replica in between");
        assert_eq!(since(observation("a", ("y", "000"), 7)), None, "it has its first replica");
        assert_eq!(since(observation("b", ("y", "x"), 7)), Some("failover"), "it is older than our last look");
        let restarted = Observation { uptime: Duration::from_secs(1), ..observation("b", ("y", "000"), 0) };
        assert_eq!(since(restarted), Some("restart"));
    }

    #[test]
    fn parsing_info_distinguishes_a_replica_from_an_unrecognized_reply() {
        assert!(matches!(parse_role("slave", "a", ("x", "y"), 0), Some(Role::Other)));
        for text in ["", "role:master\r\n", "# Proxy\r\nversion:1\r\n"] {
            assert!(Role::parse(text).is_none(), "{text:?}");
        }
    }
}
