//! The losses and repeats that the pages admit. An excuse counts only while its recipe's page has its words.

use crate::drill::{Drill, Fault};
use crate::ledger::End::{Cancelled, Failed, Killed};
use crate::ledger::Finding::{self, Lost, Repeat};

/// In seconds. A consumer and the scheduled job wait this long after SIGTERM, and a service a little longer.
const GRACE: u64 = 15;
const TIME_LIMIT: u64 = 600;
const CATCH_UP: u64 = 4200;

pub(crate) struct Excuse {
    pub(crate) words: &'static str,
    pub(crate) covers: fn(Drill, Finding) -> bool,
}

pub(crate) const CRASH: Excuse = Excuse {
    words: "crashes after its side effect",
    covers: |drill, finding| finding == Repeat(Killed) && matches!(drill.fault, Fault::Crash(_) | Fault::AllCrash(_)),
};

pub(crate) const ERROR: Excuse =
    Excuse { words: "fails or crashes after", covers: |_, finding| finding == Repeat(Failed) };

pub(crate) const SHUTDOWN: Excuse = Excuse {
    words: "outlasts a graceful shutdown",
    covers: |drill, finding| {
        matches!(finding, Repeat(Killed | Cancelled)) && drill.fault == Fault::RollingDeploy && drill.work > GRACE
    },
};

pub(crate) const OUTAGE: Excuse = Excuse {
    words: "loses its lease in an outage",
    covers: |drill, finding| matches!((finding, drill.fault), (Repeat(_), Fault::StoreDown(20..))),
};

pub(crate) const GIVING_UP: Excuse = Excuse {
    words: "and then give up",
    covers: |drill, finding| matches!((finding, drill.fault), (Lost, Fault::DownstreamDown(60..))),
};

pub(crate) const DOWNTIME: Excuse = Excuse {
    words: "if all replicas were down for longer",
    covers: |drill, finding| matches!((finding, drill.fault), (Lost, Fault::AllCrash(CATCH_UP..))),
};

pub(crate) const LONG_OUTAGE: Excuse = Excuse {
    words: "keep trying for as long as `CATCH_UP`",
    covers: |drill, finding| matches!((finding, drill.fault), (Lost, Fault::StoreDown(CATCH_UP..))),
};

pub(crate) const TOO_SLOW: Excuse = Excuse {
    words: "A run fails or times out",
    covers: |drill, finding| matches!(finding, Lost | Repeat(Cancelled)) && drill.work > TIME_LIMIT,
};

/// For the recipes that leave the timeout to their reader's code.
pub(crate) const HANG: Excuse = Excuse {
    words: "keeps its key in flight until its process ends",
    covers: |drill, finding| finding == Lost && drill.fault == Fault::NoResponse,
};
