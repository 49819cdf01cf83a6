//! The combinations of store, topology and durability level under test.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use idem::Durability;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Setup {
    Redis,
    RedisAof,
    Sentinel,
    SentinelReplicated,
    Cluster,
    ClusterReplicated,
    Postgres,
    Tx,
    Migration,
    Outbox,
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
