//! The invariants of unknown outcomes. An attempt is *open* if it may have had its side effect and has no recorded
//! outcome. Later calls must learn of it, until its outcome is recorded, another run is allowed, or the key has a
//! result.
//!
//! These invariants also hold after a loss, for the attempts that the server still knows of. An attempt is exempt if
//! its record was lost, or if a failover lost its claim. Only its owner can detect that, if it is still running.

use idem_core::protocol::OnCrash;

use crate::past::Past;
use crate::record::Kind;
use crate::replies::{ORIGINS, RECOVERING};
use crate::state::State;
use crate::verdict::{Verdict, need};

pub(crate) fn follows_takeover(origin: u8) -> bool {
    ORIGINS[usize::from(origin)].follows_takeover()
}

/// Checks a claim that was granted, either to recover or to run the body.
pub(crate) fn granted(policy: OnCrash, origin: u8, past: &mut Past) -> Verdict {
    need(past.open() == 0 || follows_takeover(origin), "an attempt with an unknown outcome leaves no trace")?;
    if origin == RECOVERING {
        need(policy == OnCrash::Recover, "a recovery is granted to a call without `OnCrash::Recover`")?;
        query(past);
    }
    Ok(())
}

/// Notes that no body may run until a decision is made about the open attempts.
pub(crate) fn query(past: &mut Past) {
    past.questioned |= past.undecided();
}

/// Notes the decision to allow another run despite the open attempts.
pub(crate) fn decide(past: &mut Past) {
    past.decided |= past.open();
}

/// Checks the start of the body of `worker`. `queried` says whether its `recover` lookup came first.
pub(crate) fn begins(worker: u8, policy: OnCrash, origin: u8, queried: bool, past: &mut Past) -> Verdict {
    let mine = 1 << worker;
    past.began |= mine;
    // If its claim was lost or freed by force, the worker and its successors cannot know of each other.
    let unaware = past.gone & mine != 0 || !past.keeps_owners() && past.last != worker + 1;
    if unaware {
        return Ok(());
    }
    need(past.open() & !mine == 0 || follows_takeover(origin), "a rerun is not flagged as a takeover")?;
    let undecided = past.undecided() & !mine;
    if undecided != 0 && !queried {
        match policy {
            OnCrash::Recover => return Err("a body runs before the lookup of an unknown outcome"),
            OnCrash::Rerun => {
                need(undecided & past.questioned == 0, "a body runs after an outcome was recorded as unknown")?;
            }
            _ => return Err("a body runs after a crash despite `OnCrash::Refuse`"),
        }
    }
    past.decided |= undecided;
    Ok(())
}

/// Checks that an unfinished record reflects every open attempt.
pub(crate) fn standing(state: &State) -> Verdict {
    let State { record, past, .. } = state;
    let holder = match record.kind {
        Kind::InFlight | Kind::Unknown => 1 << record.owner,
        Kind::Released => 0,
        Kind::None | Kind::Completed | Kind::Failed => return Ok(()),
    };
    let known = past.open() & !holder == 0 || follows_takeover(record.origin);
    need(known, "an attempt with an unknown outcome leaves no trace")?;
    let in_question = past.undecided() & past.questioned;
    let is_free = record.kind == Kind::Released || record.kind == Kind::InFlight && record.origin != RECOVERING;
    need(!is_free || in_question == 0, "a key is not blocked although an outcome was recorded as unknown")
}
