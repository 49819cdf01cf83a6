//! The losses and repeats that the manual admits. Document a new one before you add it here.

use super::drill::{Drill, Fault};
use super::ledger::End::{Cancelled, Failed, Killed};
use super::ledger::Finding::{self, Lost, Repeat};

/// In seconds. A consumer and the scheduled job wait this long after SIGTERM, and a service a little longer.
const GRACE: u64 = 15;
const TIME_LIMIT: u64 = 600;
const CATCH_UP: u64 = 4200;

/// Returns `true` if the finding is acceptable in the drill.
pub type Excuse = fn(Drill, Finding) -> bool;

/// A call crashes after its side effect.
pub const CRASH: Excuse =
    |drill, finding| finding == Repeat(Killed) && matches!(drill.fault, Fault::Crash(_) | Fault::AllCrash(_));

/// A call fails after its side effect.
pub const ERROR: Excuse = |_, finding| finding == Repeat(Failed);

/// A call outlasts a graceful shutdown.
pub const SHUTDOWN: Excuse = |drill, finding| {
    matches!(finding, Repeat(Killed | Cancelled)) && drill.fault == Fault::RollingDeploy && drill.work > GRACE
};

/// A call loses its lease in an outage of the store.
pub const OUTAGE: Excuse = |drill, finding| matches!((finding, drill.fault), (Repeat(_), Fault::StoreDown(20..)));

/// The replicas use up their tries while the downstream service is down.
pub const GIVING_UP: Excuse = |drill, finding| matches!((finding, drill.fault), (Lost, Fault::DownstreamDown(60..)));

/// All replicas are down for longer than `CATCH_UP`.
pub const DOWNTIME: Excuse = |drill, finding| matches!((finding, drill.fault), (Lost, Fault::AllCrash(CATCH_UP..)));

/// The store is down for longer than `CATCH_UP`.
pub const LONG_OUTAGE: Excuse = |drill, finding| matches!((finding, drill.fault), (Lost, Fault::StoreDown(CATCH_UP..)));

/// A run exceeds `TIME_LIMIT`.
pub const TOO_SLOW: Excuse = |drill, finding| matches!(finding, Lost | Repeat(Cancelled)) && drill.work > TIME_LIMIT;

/// A body hangs, in a recipe that leaves the timeout to its reader's code.
pub const HANG: Excuse = |drill, finding| finding == Lost && drill.fault == Fault::NoResponse;

/// `at_most_once` blocks the key in the cases in which another recipe would repeat.
pub const BLOCKED: Excuse = |drill, finding| match drill.fault {
    Fault::Crash(_) | Fault::AllCrash(_) | Fault::DownstreamDown(_) | Fault::StoreDown(20..) => finding == Lost,
    Fault::RollingDeploy => finding == Lost && drill.work > GRACE,
    _ => false,
};
