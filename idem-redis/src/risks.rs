//! The ways in which a server may lose records, so that a missing record does not prove that its key is new.

use std::ops::{BitAnd, BitOr};
use std::sync::Arc;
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
    /// The same, because the server has failed to create its AOF.
    const UNWRITTEN_AOF: Self = Self(8);
    /// The same, because the server is still creating its AOF.
    const UNFINISHED_AOF: Self = Self(16);

    /// Returns the risks that a store with these options does not accept.
    pub(crate) fn refused(allows_eviction: bool, allows_data_loss: bool) -> Self {
        (Self::EVICTS | Self::MAY_EVICT).only_if(!allows_eviction)
            | (Self::VOLATILE | Self::UNWRITTEN_AOF | Self::UNFINISHED_AOF).only_if(!allows_data_loss)
    }

    /// `lacked_aof` says that the server has been seen without an AOF, and not with a complete one since.
    fn of(info: &Info, lacked_aof: bool) -> Self {
        let is_first_rewrite = lacked_aof && info.has_pending_rewrite();
        let persistence = if !is_first_rewrite && !info.may_be_creating_aof() {
            Self::VOLATILE.only_if(info.is_aof_enabled() == Some(false))
        } else if info.field("aof_last_bgrewrite_status") == Some("err") {
            Self::UNWRITTEN_AOF
        } else {
            // If the AOF was turned off and on again, the server still reports the size of the earlier one.
            Self::UNFINISHED_AOF.only_if(is_first_rewrite || info.number("aof_base_size") == Some(0))
        };
        Self::EVICTS.only_if(info.evicts())
            | Self::MAY_EVICT.only_if(info.lacks_memory_permission())
            | persistence.only_if(info.is_alone())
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
                "grant the Redis user +info, or if you have verified that the server does not evict, and also that it \
                 has an AOF or a replica, call RedisStoreBuilder::allow_eviction, which then vouches for both",
            ),
            (
                Self::VOLATILE,
                "has neither an AOF nor a replica, and loses records in a crash",
                "if its directory has an AOF from an earlier run, restart it with appendonly yes in its configuration, \
                 because enabling that while it runs overwrites the file; otherwise, run CONFIG SET appendonly yes and \
                 then add that to its configuration, or if it keeps its data in another way, call \
                 RedisStoreBuilder::allow_data_loss",
            ),
            (
                Self::UNWRITTEN_AOF,
                "has failed to create its AOF, has no replica, and loses records in a crash",
                "remove the cause that its log names, such as a full disk, and then run BGREWRITEAOF",
            ),
            (
                Self::UNFINISHED_AOF,
                "is still creating its AOF, has no replica, and loses records in a crash",
                "wait until INFO persistence shows aof_rewrite_in_progress:0 and aof_rewrite_scheduled:0, when calls \
                 resume by themselves",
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
    /// Whether the server has been seen without an AOF, so that its next rewrite is the first. All connections to the
    /// server share this.
    lacked_aof: Arc<AtomicBool>,
    found: AtomicU8,
    is_stale: AtomicBool,
    is_visible: AtomicBool,
}

impl KnownRisks {
    pub(crate) fn new(info: &Info, lacked_aof: Arc<AtomicBool>) -> Self {
        let known = Self { lacked_aof, ..Self::default() };
        known.update(info);
        known
    }

    pub(crate) fn update(&self, info: &Info) {
        if let Some(is_enabled) = info.is_aof_enabled().filter(|_| !info.has_pending_rewrite()) {
            self.lacked_aof.store(!is_enabled, Ordering::Relaxed);
        }
        self.found.store(Risks::of(info, self.lacked_aof.load(Ordering::Relaxed)).0, Ordering::Relaxed);
        // While a server loads a snapshot, it has a replication backlog even if it has never had a replica.
        let is_loading = info.number("loading") == Some(1);
        // The rewrite that creates an AOF can still fail.
        self.is_stale.store(is_loading || info.may_be_creating_aof(), Ordering::Relaxed);
        let is_visible = ["maxmemory_policy", "aof_enabled"].iter().any(|name| info.field(name).is_some());
        self.is_visible.store(is_visible, Ordering::Relaxed);
    }

    /// Returns those of `risks` that the server had when it was last queried.
    pub(crate) fn among(&self, risks: Risks) -> Risks {
        Risks(self.found.load(Ordering::Relaxed)) & risks
    }

    /// Whether the server must be queried before a call can rely on it to have none of `risks`.
    pub(crate) fn needs_check(&self, risks: Risks) -> bool {
        !risks.is_empty() && (self.is_stale() || !self.among(risks).is_empty())
    }

    /// Whether the server's last reply may no longer hold.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed)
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
            assert_eq!(Risks::of(&info(&format!("{UNPERSISTED} {fields}")), false), expected, "{fields}");
        }
    }

    #[test]
    fn a_backup_does_not_count_as_a_replica() {
        let calls = |command| format!("cmdstat_{command}:calls=1");
        let (stats, sync, no_input) = (calls("info"), calls("sync"), "total_net_repl_input_bytes:0");
        let backed_up = format!("{stats} {sync} {no_input}");
        let mut cases = vec![
            (backed_up.clone(), true),
            // The backup is still running.
            (format!("connected_slaves:1 {backed_up}"), true),
            // The server has restarted from its snapshot.
            (format!("sync_full:0 {stats} {no_input}"), true),
            // Redis 6.2 does not count the bytes.
            (format!("{stats} {sync}"), true),
            (format!("{stats} {sync} redis_mode:cluster"), false),
            (format!("sync_full:0 {stats}"), false),
            (format!("sync_full:0 {no_input}"), false),
            (format!("connected_slaves:2 {backed_up}"), false),
            (format!("total_net_repl_input_bytes:90 {backed_up}"), false),
            (format!("sync_full:2 {backed_up}"), false),
            (format!("sync_partial_ok:1 {backed_up}"), false),
        ];
        for sign in ["psync", "replicaof", "slaveof", "cluster|failover", "config|resetstat"] {
            cases.push((format!("{} {backed_up}", calls(sign)), false));
        }
        // The first of two fields with the same name counts.
        let rest = format!("{UNPERSISTED} master_repl_offset:0 repl_backlog_active:1 sync_full:1 sync_partial_ok:0");
        for (fields, is_volatile) in cases {
            assert_eq!(
                Risks::of(&info(&format!("{fields} {rest}")), false),
                Risks::VOLATILE.only_if(is_volatile),
                "{fields}"
            );
        }
    }

    #[test]
    fn an_aof_counts_unless_its_first_rewrite_has_failed() {
        let rest =
            "aof_enabled:1 aof_base_size:0 aof_last_bgrewrite_status:err connected_slaves:0 master_repl_offset:0";
        for (fields, is_refused, needs_check) in [
            ("aof_rewrite_scheduled:1", true, true),
            ("aof_rewrite_in_progress:1", true, true),
            ("aof_rewrite_scheduled:1 connected_slaves:1", false, true),
            // The AOF was turned off and on again.
            ("aof_rewrite_scheduled:1 aof_base_size:89", true, true),
            ("aof_rewrite_in_progress:1 aof_base_size:89", false, false),
            // The server started empty with an AOF, and is retrying an ordinary rewrite.
            ("aof_rewrite_in_progress:1 cmdstat_info:calls=1", false, false),
            ("aof_rewrite_in_progress:1 cmdstat_info:calls=1 cmdstat_config|set:calls=1", true, true),
            ("aof_rewrite_in_progress:1 cmdstat_info:calls=1 cmdstat_config:calls=1", true, true),
            ("aof_rewrite_in_progress:1 cmdstat_info:calls=1 cmdstat_config|resetstat:calls=1", true, true),
            ("aof_rewrite_scheduled:0", false, false),
        ] {
            let known = KnownRisks::new(&info(&format!("{fields} {rest}")), Arc::default());
            let refused = Risks::refused(false, false);
            assert_eq!(known.among(refused), Risks::UNWRITTEN_AOF.only_if(is_refused), "{fields}");
            assert_eq!(known.needs_check(refused), needs_check, "{fields}");
        }
    }

    const ALONE: &str = "aof_enabled:1 connected_slaves:0 master_repl_offset:0";

    #[test]
    fn an_aof_counts_only_after_its_first_rewrite() {
        for (fields, is_refused) in [
            ("aof_rewrite_in_progress:1 aof_base_size:0", true),
            ("aof_rewrite_scheduled:1 aof_base_size:0", true),
            ("aof_rewrite_in_progress:1 aof_base_size:0 connected_slaves:1", false),
            ("aof_rewrite_in_progress:1 aof_base_size:89", false),
            ("aof_rewrite_scheduled:1 aof_base_size:89", false),
            // The server started empty with an AOF, and has never run `CONFIG SET`.
            ("aof_rewrite_in_progress:1 aof_base_size:0 cmdstat_info:calls=1", false),
            ("aof_base_size:0", false),
        ] {
            let risks = Risks::of(&info(&format!("{fields} {ALONE}")), false);
            assert_eq!(risks, Risks::UNFINISHED_AOF.only_if(is_refused), "{fields}");
        }
    }

    #[test]
    fn the_next_rewrite_of_a_server_that_had_no_aof_is_its_first() {
        let known = KnownRisks::default();
        for (fields, expected) in [
            ("aof_enabled:0", Risks::VOLATILE),
            ("aof_rewrite_scheduled:1", Risks::UNFINISHED_AOF),
            ("aof_rewrite_in_progress:1", Risks::UNFINISHED_AOF),
            ("aof_rewrite_in_progress:1 aof_last_bgrewrite_status:err", Risks::UNWRITTEN_AOF),
            ("aof_rewrite_in_progress:0", Risks::NONE),
            ("aof_rewrite_in_progress:1", Risks::NONE),
        ] {
            known.update(&info(&format!("{fields} aof_base_size:89 {ALONE}")));
            assert_eq!(known.among(Risks::refused(false, false)), expected, "{fields}");
        }
    }

    #[test]
    fn the_file_of_a_running_backup_is_no_aof() {
        for (fields, is_volatile) in [
            ("backup_in_progress:1", true),
            ("backup_in_progress:1 aof_rewrite_in_progress:1", true),
            ("backup_in_progress:1 aof_base_size:89", false),
            ("backup_in_progress:1 connected_slaves:1", false),
            ("backup_in_progress:0", false),
        ] {
            let risks = Risks::of(&info(&format!("{fields} {ALONE}")), false);
            assert_eq!(risks, Risks::VOLATILE.only_if(is_volatile), "{fields}");
        }
    }

    #[test]
    fn a_server_that_is_still_loading_is_checked_again() {
        for (loading, needs_check) in [(1, true), (0, false)] {
            let fields = format!("{UNPERSISTED} master_repl_offset:0 repl_backlog_active:1 loading:{loading}");
            let known = KnownRisks::new(&info(&fields), Arc::default());
            assert_eq!(known.needs_check(Risks::VOLATILE), needs_check);
            assert!(!known.needs_check(Risks::NONE));
        }
    }
}
