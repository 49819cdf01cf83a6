//! The invariants of operators' requests. They change only the attempt that the operator saw, and change a running
//! attempt only if forced.

use crate::network::{BLOCK, CORRECT, DISCARD, FINISHED, FORGET_RUNNING, Request};
use crate::past::Loss;
use crate::record::{Kind, NOBODY, OPERATOR, Rec};
use crate::replies::Reply;
use crate::state::State;
use crate::unknown;
use crate::verdict::{Verdict, need};

/// Checks a resolution that the server has processed.
pub(super) fn resolved(before: Rec, request: Request, reply: Reply, state: &mut State) -> Verdict {
    let after = state.record;
    if after == before {
        let done = match request.choice {
            FINISHED => state.past.result == OPERATOR + 1,
            _ => is_free(before),
        };
        return need(reply != Reply::Resolved || done, "a confirmed resolution is not stored");
    }
    need(reply == Reply::Resolved, "a refused resolution changes the record")?;
    seen(before, request, state)?;
    if before.lease_left() > 0 {
        need(request.choice == FORGET_RUNNING, "a running attempt is resolved")?;
        state.past.note(Loss::Forced);
    }
    if request.choice == FINISHED {
        need(after.kind == Kind::Completed && after.owner == OPERATOR, "a confirmed resolution is not stored")?;
        state.past.result = OPERATOR + 1;
        return Ok(());
    }
    if before.kind.is_finished() {
        need(after.kind == Kind::None, "`forget` does not delete a finished record")?;
        // From now on, only the clock increases the fencing token. A delayed copy of the completion can restore the
        // result, if it was sent while its owner's lease was certainly valid.
        state.past.lose(Loss::Deleted);
        return Ok(());
    }
    free(before, state)
}

/// Checks an amendment that the server has processed.
pub(super) fn amended(before: Rec, request: Request, reply: Reply, state: &mut State) -> Verdict {
    let after = state.record;
    let is_done = match request.choice {
        CORRECT => after.kind == Kind::Completed && after.owner == OPERATOR,
        BLOCK => after.kind == Kind::Unknown,
        _ => is_free(after) || after.kind == Kind::None,
    };
    need(reply != Reply::Resolved || is_done, "a confirmed amendment is not stored")?;
    if after == before {
        return Ok(());
    }
    need(reply == Reply::Resolved, "a refused amendment changes the record")?;
    need((before.status(), before.fence) == (request.expects, request.number), "the wrong record is amended")?;
    if after.kind == Kind::None {
        need(before.kind.is_finished(), "an unfinished record is deleted instead of released")?;
        state.past.lose(Loss::Deleted);
        return Ok(());
    }
    need(after.fence > before.fence, "an amendment does not increase the fencing token")?;
    need(after.left >= before.left, "an amendment shortens the TTL")?;
    if before.lease_left() > 0 {
        need(request.choice == DISCARD, "a running attempt is amended")?;
        state.past.note(Loss::Forced);
    }
    let past = &mut state.past;
    past.fence = past.fence.max(after.fence);
    past.result = if request.choice == CORRECT { OPERATOR + 1 } else { 0 };
    if request.choice == BLOCK {
        need(after.owner == NOBODY, "a worker can still release a key that an operator has blocked")?;
        unknown::query(past);
        past.let_go = 0;
    }
    if request.choice == DISCARD { free(before, state) } else { Ok(()) }
}

/// Checks that the changed record is the one that the operator saw. This compares owners, whereas the protocol compares
/// fencing tokens.
fn seen(before: Rec, request: Request, state: &State) -> Verdict {
    let same = before.owner == request.from || before.owner == OPERATOR;
    need(same || !state.past.lost_nothing(), "the resolved attempt is not the one that the operator saw")
}

/// Returns whether the next call runs, regardless of its attempt limit.
fn is_free(record: Rec) -> bool {
    record.kind == Kind::Released && record.attempt == 0
}

/// Checks and records that an operator has freed the key.
fn free(before: Rec, state: &mut State) -> Verdict {
    need(state.record.kind == Kind::Released, "an unfinished record is deleted instead of released")?;
    need(is_free(state.record), "a freed record still counts its earlier attempts")?;
    state.past.note(Loss::Recounted);
    state.past.attempt = 0;
    state.past.let_go = before.owner + 1;
    unknown::decide(&mut state.past);
    Ok(())
}
