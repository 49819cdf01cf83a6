//! Faults, and what the documented guarantees allow each of them to cause.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::journal::{LEASE, Time};

/// Long enough for the short lease to expire and for a duplicate to take over.
pub(super) const OUTAGE: Duration = Duration::from_micros(2 * LEASE.unsigned_abs());

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    KillWorker,
    FreezeWorker,
    Overload,
    /// One worker receives many new keys at once, and no duplicates of them until the end of the run.
    Burst,
    ResetConnections,
    Partition,
    SlowLink,
    /// One worker cannot connect to the store for longer than its lease, even a long one.
    LongOutage,
    KillServer,
    FreezeServer,
    PlannedFailover,
    /// Replication stops for a while, and then the primary is killed.
    LaggingFailover,
    Reshard,
    FlushScripts,
    FullMemory,
    /// Another program keeps a transaction open on the SQLite file.
    LockedFile,
    /// Observed by a worker rather than injected.
    #[value(skip)]
    Stall,
    /// A caller dropped its call.
    #[value(skip)]
    Cancellation,
}

/// The calls that a fault can affect.
#[derive(Debug, Clone)]
pub(super) enum Reach {
    All,
    Worker(usize),
    Slots(BTreeSet<usize>),
}

/// The worst that a fault may do. Each variant includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Harm {
    /// Calls may be slow or fail, but no side effect repeats.
    None,
    /// A call may be unable to renew its lease or store its result.
    Interrupts,
    /// The store may lose the writes that have not reached every replica.
    LosesUnreplicated,
    /// The store may lose every record.
    LosesAll,
}

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) reach: Reach,
    pub(super) harm: Harm,
    pub(super) start: Time,
    /// When a primary was available again. In a failover, that is before the old one has rejoined.
    pub(super) restored: Time,
    pub(super) end: Time,
}

impl Fault {
    pub(super) fn reaches(&self, worker: usize, slot: Option<usize>) -> bool {
        match &self.reach {
            Reach::All => true,
            Reach::Worker(affected) => *affected == worker,
            Reach::Slots(slots) => slot.is_some_and(|slot| slots.contains(&slot)),
        }
    }
}
