//! Turns the settings of one primary into grades and warnings.

use std::collections::HashMap;

use idem_core::Durability;
use idem_core::preflight::Grade::{Loses, Survives, Unknown};
use idem_core::preflight::{Fault, Grade, Preflight};

use crate::address::Address;
use crate::connection::Wait;
use crate::info::Info;

/// What a primary has revealed. Fields and settings are missing if it denies the command.
pub(super) struct Primary {
    /// Identifies the shard, in a cluster.
    pub(super) address: Option<Address>,
    pub(super) info: Info,
    pub(super) config: HashMap<String, String>,
    pub(super) replicas: Replicas,
    /// The outcome of a trial write at the policy's level.
    pub(super) trial: Wait,
}

/// How many replicas could be promoted, including those that are down. `None` if the query was denied.
pub(super) enum Replicas {
    Cluster(Option<usize>),
    Sentinel(Option<usize>),
    /// Something else manages failovers, so only connected replicas are visible.
    Unmanaged,
}

impl Primary {
    pub(super) fn report(&self, level: Durability, preflight: &mut Preflight) {
        let located = |text: &str| match &self.address {
            Some(Address { host, port }) => format!("{text} (on {}:{port})", host.escape_debug()),
            None => text.to_owned(),
        };
        let (grade, reason) = self.failover(level);
        for (fault, (grade, reason)) in [
            (Fault::FullMemory, self.full_memory()),
            (Fault::ServerCrash, self.server_crash()),
            (Fault::HostCrash, self.host_crash(level)),
            (Fault::Failover, (grade, &*reason)),
        ] {
            preflight.report(fault, grade, if grade == Survives { reason.to_owned() } else { located(reason) });
        }
        for warning in self.warnings(level) {
            preflight.warn(located(warning));
        }
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.config.get(name).map(String::as_str)
    }

    fn replica_count(&self) -> Option<usize> {
        let connected = self.info.field("connected_slaves").and_then(|count| count.parse().ok());
        match self.replicas {
            // `WAIT` also counts a replica that has not been discovered yet.
            Replicas::Cluster(known) | Replicas::Sentinel(known) => Some(known?.max(connected.unwrap_or(0))),
            Replicas::Unmanaged => connected,
        }
    }

    fn full_memory(&self) -> (Grade, &'static str) {
        match self.info.field("maxmemory_policy") {
            Some("noeviction") => (Survives, "`maxmemory-policy` is `noeviction`"),
            Some(_) => (Loses, "the server evicts records; set `maxmemory-policy noeviction`"),
            None => (Unknown, "INFO is unavailable; verify `maxmemory-policy noeviction`"),
        }
    }

    fn server_crash(&self) -> (Grade, &'static str) {
        match self.info.field("aof_enabled") {
            Some("1") => (Survives, "`appendonly` is enabled"),
            Some(_) => (Loses, "writes since the last snapshot exist only in memory; set `appendonly yes`"),
            None => (Unknown, "INFO is unavailable; verify `appendonly yes`"),
        }
    }

    fn host_crash(&self, level: Durability) -> (Grade, &'static str) {
        match (self.server_crash(), level, self.trial) {
            ((Loses, _), ..) => {
                (Loses, "set `appendonly yes`, and either set `appendfsync always` or use Durability::Fsynced")
            }
            (_, Durability::Fsynced { .. }, Wait::Reached) => (Survives, "calls wait for the fsync"),
            (_, Durability::Fsynced { .. }, Wait::TimedOut) => {
                (Loses, "a trial WAITAOF timed out; set `appendfsync always` or raise the level's timeout")
            }
            (_, Durability::Fsynced { .. }, Wait::Unsupported(why)) => (Unknown, why),
            ((Survives, _), ..) => match (self.setting("appendfsync"), self.setting("no-appendfsync-on-rewrite")) {
                (Some("always"), Some("no")) => (Survives, "`appendfsync` is `always`"),
                (Some("always"), Some(_)) => {
                    (Loses, "background saves suspend fsync; set `no-appendfsync-on-rewrite no`")
                }
                (Some("always"), None) | (None, _) => {
                    (Unknown, "CONFIG GET is unavailable; verify `appendfsync always`, or use Durability::Fsynced")
                }
                (Some(_), _) => (
                    Loses,
                    "writes are acknowledged before the fsync; set `appendfsync always` or use Durability::Fsynced",
                ),
            },
            (unknown, ..) => unknown,
        }
    }

    fn failover(&self, level: Durability) -> (Grade, String) {
        let awaited = if let Durability::Replicated { replicas, .. } = level { usize::from(replicas) } else { 0 };
        match (self.replica_count(), self.trial) {
            (Some(0), _) => (Loses, "the primary has no replica; add one and use Durability::Replicated".into()),
            (Some(count), _) if count > awaited => (
                Loses,
                format!(
                    "a promoted replica may lack recent writes; use Durability::Replicated with `replicas: {count}`"
                ),
            ),
            (None, _) if awaited == 0 => (
                Unknown,
                "the replicas cannot be listed; if replication is asynchronous, use Durability::Replicated".into(),
            ),
            (_, Wait::Unsupported(why)) => (Unknown, why.into()),
            (_, Wait::TimedOut) => (
                Loses,
                format!(
                    "a trial `WAIT {awaited}` timed out; check the replicas, and the level's `replicas` and `timeout`"
                ),
            ),
            (None, Wait::Reached) => {
                (Unknown, format!("the replicas cannot be listed; verify that there are no more than {awaited}"))
            }
            (Some(_), Wait::Reached) => (Survives, "calls wait for every replica".into()),
        }
    }

    fn warnings(&self, level: Durability) -> impl Iterator<Item = &'static str> {
        let is_replicated = matches!(level, Durability::Replicated { .. });
        let is_unmanaged = matches!(self.replicas, Replicas::Unmanaged);
        let has_replicas = self.replica_count() > Some(0);
        // `INFO` has this field only if the setting is enabled.
        let writes_alone = self.info.field("role").is_some() && self.info.field("min_slaves_good_slaves").is_none();
        let has_aof = self.server_crash().0;
        [
            (
                self.trial != Wait::Reached,
                "a trial write did not reach the policy's durability level, so calls won't either",
            ),
            (self.replica_count() == Some(0), "the primary has no replica, so calls fail while it is down"),
            (has_replicas && writes_alone, "an isolated primary keeps accepting writes; set `min-replicas-to-write 1`"),
            (
                has_replicas && has_aof == Loses,
                "a primary that restarts empty before a failover also empties its replicas; set `appendonly yes`",
            ),
            (
                is_replicated && is_unmanaged,
                "only connected replicas were counted; verify that no other server can be promoted",
            ),
            (
                has_aof == Survives
                    && self.setting("appendfsync") == Some("everysec")
                    && !matches!(level, Durability::Fsynced { .. }),
                "with `appendfsync everysec`, a server crash during a slow fsync can lose up to 2 s of writes",
            ),
            (
                matches!(self.replicas, Replicas::Cluster(_))
                    && self.setting("cluster-require-full-coverage") == Some("yes"),
                "one failed shard stops all shards; set `cluster-require-full-coverage no`",
            ),
        ]
        .into_iter()
        .filter_map(|(applies, warning)| applies.then_some(warning))
    }
}
