//! Infers flushes from two `INFO` replies of one server process.
//!
//! `INFO` counts the calls of `FLUSHDB`, but does not say which database they hit. That has to be concluded from the
//! sizes of the databases. The resulting alert is critical, so a doubtful case counts as no flush.

use std::collections::HashMap;
use std::time::Instant;

use crate::info::Info;

/// The sections that a [`Census`] needs in addition to those of the handshake.
pub(crate) const SECTIONS: [&str; 2] = ["commandstats", "keyspace"];

/// The commands that exist to delete keys. `INFO` also counts their calls from scripts.
const DELETIONS: [&str; 3] = ["del", "unlink", "getdel"];

/// The sizes of a server's databases, and the counters that explain why they shrink.
#[derive(Debug)]
pub(crate) struct Census {
    requested: Instant,
    received: Instant,
    run_id: String,
    /// Decreases only if the statistics are reset.
    commands: u64,
    flushall: u64,
    flushdb: u64,
    /// Expiries, evictions and deletions in all databases. A deletion of several keys counts as one.
    removals: u64,
    sizes: HashMap<i64, u64>,
}

/// What a flush has hit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    All,
    /// `FLUSHDB` was called, and these databases have lost more keys than anything else explains.
    Databases(Vec<i64>),
}

impl Census {
    /// Parses the reply to a request that was sent at `requested`. Returns `None` if it lacks a required field.
    pub(crate) fn parse(info: &Info, requested: Instant) -> Option<Self> {
        // An empty server lists no database, so only the heading shows that the section is supported.
        let (_, keyspace) = info.0.split_once("# Keyspace")?;
        let deletions: u64 = DELETIONS.iter().map(|command| info.calls(command)).sum();
        Some(Self {
            requested,
            received: Instant::now(),
            run_id: info.field("run_id")?.to_owned(),
            commands: info.number("total_commands_processed")?,
            flushall: info.calls("flushall"),
            flushdb: info.calls("flushdb"),
            removals: info.number("expired_keys")? + info.number("evicted_keys")? + deletions,
            sizes: keyspace.lines().filter_map(parse_size).collect(),
        })
    }

    /// Whether the server certainly produced this census after `other`. Concurrent requests can finish in any order.
    pub(crate) fn follows(&self, other: &Self) -> bool {
        self.requested >= other.received
    }

    pub(crate) fn flush_since(&self, previous: &Self) -> Option<Flush> {
        if self.run_id != previous.run_id {
            return None;
        }
        if self.commands < previous.commands || self.removals < previous.removals {
            // The statistics were reset, so the number of removals is unknown, and every counted call is new.
            return (self.flushall > 0).then_some(Flush::All);
        }
        if self.flushall > previous.flushall {
            return Some(Flush::All);
        }
        if self.flushdb <= previous.flushdb {
            return None;
        }
        let removals = self.removals - previous.removals;
        let size = |database| self.sizes.get(database).copied().unwrap_or(0);
        let shrunk = previous.sizes.iter().filter(|(database, before)| **before > size(*database) + removals);
        let databases: Vec<i64> = shrunk.map(|(database, _)| *database).collect();
        (!databases.is_empty()).then_some(Flush::Databases(databases))
    }
}

/// Parses a line such as `db0:keys=5,expires=5,avg_ttl=1000`.
fn parse_size(line: &str) -> Option<(i64, u64)> {
    let (database, values) = line.strip_prefix("db")?.split_once(":keys=")?;
    let keys = values.split(',').next()?;
    Some((database.parse().ok()?, keys.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the census of a server with ten keys, except where `fields` says otherwise.
    fn census(fields: &str) -> Census {
        let defaults = "run_id:a\ntotal_commands_processed:100\nexpired_keys:5\nevicted_keys:0\n";
        let keyspace = if fields.contains("# Keyspace") { "" } else { "# Keyspace\ndb0:keys=10,expires=10" };
        Census::parse(&Info(format!("{fields}\n{defaults}{keyspace}")), Instant::now()).unwrap()
    }

    #[test]
    fn a_flushdb_counts_only_where_more_keys_are_missing_than_were_removed() {
        let since = |fields: &str| {
            let fields = format!("cmdstat_flushdb:calls=1,usec=1\n{fields}\n# Keyspace\ndb0:keys=6,expires=6");
            census(&fields).flush_since(&census(""))
        };
        assert_eq!(since("expired_keys:8"), Some(Flush::Databases(vec![0])));
        for explanation in [
            "expired_keys:9",
            "evicted_keys:4",
            "cmdstat_del:calls=4",
            "cmdstat_unlink:calls=2\ncmdstat_getdel:calls=2",
            "total_commands_processed:3",
            "expired_keys:0",
            "run_id:b",
        ] {
            assert_eq!(since(explanation), None, "{explanation}");
        }
        assert_eq!(census("# Keyspace").flush_since(&census("")), None, "nothing called FLUSHDB");
    }

    #[test]
    fn a_census_does_not_follow_a_concurrent_one() {
        let first = census("");
        let requested = first.received.checked_sub(std::time::Duration::from_millis(1)).unwrap();
        assert!(!Census { requested, ..census("") }.follows(&first));
        assert!(census("").follows(&first));
    }

    #[test]
    fn a_reply_without_the_keyspace_is_not_an_empty_server() {
        let info = Info("run_id:a\ntotal_commands_processed:1\nexpired_keys:0\nevicted_keys:0\n".to_owned());
        assert!(Census::parse(&info, Instant::now()).is_none());
    }
}
