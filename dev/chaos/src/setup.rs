//! The combinations of store, topology and durability level under test.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use idem::Durability;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Setup {
    /// Redis without persistence, with connection resets, partitions, slow links, long outages, kills, freezes, flushed
    /// scripts and full memory.
    Redis,
    /// Like `redis`, with an append-only file.
    RedisAof,
    /// Redis Sentinel, with the faults of `redis` except long outages, and with planned and lagging failovers.
    Sentinel,
    /// Like `sentinel`, at the durability level `Replicated`.
    SentinelReplicated,
    /// Redis Cluster, with the faults of `sentinel`, and with resharding.
    Cluster,
    /// Like `cluster`, at the durability level `Replicated`.
    ClusterReplicated,
    /// `PostgresStore`, with connection resets, partitions, slow links, long outages and kills.
    Postgres,
    /// Records and side effects in one transaction, with the faults of `postgres`.
    Tx,
    /// A rename, and a move between two servers, each with the faults of `redis-aof`.
    Migration,
    /// The transactional outbox from Postgres to a Redis stream, with the faults of `postgres` and `redis`.
    Outbox,
    /// `SqliteStore`, whose file another program locks.
    Sqlite,
}

impl Setup {
    pub(super) fn is_transactional(self) -> bool {
        matches!(self, Self::Tx | Self::Outbox)
    }

    /// `at_most_once` is incompatible with `tx`, and the phases of a migration cover only its own operations.
    pub(super) fn has_payments(self) -> bool {
        !self.is_transactional() && self != Self::Migration
    }

    pub(super) fn is_sharded(self) -> bool {
        matches!(self, Self::Cluster | Self::ClusterReplicated)
    }

    pub(super) fn durability(self) -> Durability {
        let timeout = Duration::from_millis(400);
        match self {
            Self::SentinelReplicated => Durability::Replicated { replicas: 2, timeout },
            Self::ClusterReplicated => Durability::Replicated { replicas: 1, timeout },
            _ => Durability::Acknowledged,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
