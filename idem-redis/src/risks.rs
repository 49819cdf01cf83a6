//! The ways in which a server may lose records, so that a missing record does not prove that its key is new.

use std::ops::{BitAnd, BitOr};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use crate::info::Info;

/// A set of risks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Risks(u8);

impl Risks {
    pub(crate) const NONE: Self = Self(0);
    /// The server evicts records when it is full.
    const EVICTS: Self = Self(1);
    /// The user lacks the permission to find out whether the server evicts records.
    pub(crate) const MAY_EVICT: Self = Self(2);
    /// The server's recent writes exist only in its memory.
    const VOLATILE: Self = Self(4);

    /// Returns the risks that a store with these options does not accept.
    pub(crate) fn refused(allows_eviction: bool, allows_data_loss: bool) -> Self {
        (Self::EVICTS | Self::MAY_EVICT).only_if(!allows_eviction) | Self::VOLATILE.only_if(!allows_data_loss)
    }

    fn of(info: &Info) -> Self {
        Self::EVICTS.only_if(info.evicts())
            | Self::MAY_EVICT.only_if(info.lacks_memory_permission())
            | Self::VOLATILE.only_if(info.is_volatile())
    }

    fn only_if(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// Describes the refusal of the server at `location`. It names every risk, so that one repair suffices.
    pub(crate) fn refusal(self, location: &str) -> String {
        let texts = [
            (
                Self::EVICTS,
                "evicts records",
                "use a server with maxmemory-policy noeviction, or if it can never fill up, call \
                 RedisStoreBuilder::allow_eviction",
            ),
            (
                Self::MAY_EVICT,
                "denies INFO memory, which shows whether it evicts records",
                "grant the Redis user +info, or if you have verified that the server does not evict, call \
                 RedisStoreBuilder::allow_eviction",
            ),
            (
                Self::VOLATILE,
                "has neither an AOF nor a replica, and loses records in a crash",
                "run CONFIG SET appendonly yes and then add that to its configuration, or if it keeps its data in \
                 another way, call RedisStoreBuilder::allow_data_loss",
            ),
        ];
        let found = texts.into_iter().filter(|&(risk, ..)| !(self & risk).is_empty());
        let (problems, cures): (Vec<_>, Vec<_>) = found.map(|(_, problem, cure)| (problem, cure)).unzip();
        format!(
            "Redis {location} {}, so a call that must not repeat cannot start a new key; {}",
            problems.join(", and also "),
            cures.join("; also ")
        )
    }
}

impl BitAnd for Risks {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Risks {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// What one connection has last learned about the risks of its server.
#[derive(Default)]
pub(crate) struct KnownRisks {
    found: AtomicU8,
    is_stale: AtomicBool,
    is_visible: AtomicBool,
}

impl KnownRisks {
    pub(crate) fn new(info: &Info) -> Self {
        let known = Self::default();
        known.update(info);
        known
    }

    pub(crate) fn update(&self, info: &Info) {
        self.found.store(Risks::of(info).0, Ordering::Relaxed);
        // While a server loads a snapshot, it has a replication backlog even if it has never had a replica.
        self.is_stale.store(info.number("loading") == Some(1), Ordering::Relaxed);
        let is_visible = ["maxmemory_policy", "aof_enabled"].iter().any(|name| info.field(name).is_some());
        self.is_visible.store(is_visible, Ordering::Relaxed);
    }

    /// Returns those of `risks` that the server had when it was last queried.
    pub(crate) fn among(&self, risks: Risks) -> Risks {
        Risks(self.found.load(Ordering::Relaxed)) & risks
    }

    /// Whether the server must be queried before a call can rely on it to have none of `risks`.
    pub(crate) fn needs_check(&self, risks: Risks) -> bool {
        !risks.is_empty() && (self.is_stale.load(Ordering::Relaxed) || !self.among(risks).is_empty())
    }

    /// Whether the server reveals its settings, so that querying them again can find a new risk.
    pub(crate) fn is_visible(&self) -> bool {
        self.is_visible.load(Ordering::Relaxed)
    }

    /// Notes that the periodic check has skipped the connection.
    pub(crate) fn mark_stale(&self) {
        self.is_stale.store(self.is_visible(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNPERSISTED: &str = "aof_enabled:0 connected_slaves:0";

    fn info(fields: &str) -> Info {
        Info(fields.replace(' ', "\r\n"))
    }

    #[test]
    fn a_server_without_an_aof_is_volatile_unless_it_has_replicated() {
        let bytes = |input, output| format!("total_net_repl_input_bytes:{input} total_net_repl_output_bytes:{output}");
        for (fields, is_volatile) in [
            ("master_repl_offset:0".to_owned(), true),
            ("master_repl_offset:0 role:slave".to_owned(), false),
            ("master_repl_offset:0 repl_backlog_active:1".to_owned(), false),
            (format!("master_repl_offset:43 repl_backlog_active:0 {}", bytes(0, 0)), true),
            // The backlog is freed an hour after the last replica has left.
            ("master_repl_offset:43 repl_backlog_active:0".to_owned(), false),
            (format!("master_repl_offset:43 repl_backlog_active:0 {}", bytes(43, 0)), false),
            (format!("master_repl_offset:43 repl_backlog_active:0 {}", bytes(0, 43)), false),
            (bytes(0, 0), false),
        ] {
            let expected = Risks::VOLATILE.only_if(is_volatile);
            assert_eq!(Risks::of(&info(&format!("{UNPERSISTED} {fields}"))), expected, "{fields}");
        }
    }

    #[test]
    fn a_server_that_is_still_loading_is_checked_again() {
        for (loading, needs_check) in [(1, true), (0, false)] {
            let fields = format!("{UNPERSISTED} master_repl_offset:0 repl_backlog_active:1 loading:{loading}");
            let known = KnownRisks::new(&info(&fields));
            assert_eq!(known.needs_check(Risks::VOLATILE), needs_check);
            assert!(!known.needs_check(Risks::NONE));
        }
    }
}
