//! The invariants of steps and states.

use crate::network::{COMPLETED, CORRECT, Command, FORGET, REJECTED, RELEASED, Request, UNKNOWN};
use crate::operator;
use crate::past::Loss;
use crate::record::{ANY, Kind, OPEN, Rec, WITHDRAWN};
use crate::replies::Reply;
use crate::state::{Phase, State};
use crate::unknown;
use crate::verdict::{Verdict, need};
use crate::world::{TICK, World};

/// Checks how `request` changed the record from `before` to the one in `state`, and updates the history.
pub(crate) fn served(world: &World, before: Rec, request: Request, reply: Reply, state: &mut State) -> Verdict {
    let after = state.record;
    need(reply != Reply::Corrupt, "a record cannot be read")?;
    let is_operator_change = request.command == Command::Resolve && request.choice >= FORGET;
    need(!before.kind.is_finished() || before == after || is_operator_change, "a finished record changed")?;
    // This holds even after a loss, because each write is based on the record that it replaces.
    let counts_on = after.attempt >= before.attempt || matches!(request.command, Command::Resolve | Command::Retract);
    let rises = after.fence >= before.fence && counts_on;
    need(rises || after.kind == Kind::None, "a record is replaced by an earlier one")?;
    match request.command {
        Command::Claim => claimed(world, before, request.from, reply, state),
        Command::Renew => renewed(before, request.from, reply, state),
        Command::Complete => completed(before, request, reply, state),
        Command::Release | Command::Retract => released(world, before, request, reply, state),
        Command::Resolve if request.choice >= CORRECT => operator::amended(before, request, reply, state),
        Command::Resolve => operator::resolved(before, request, reply, state),
        Command::None => Ok(()),
    }
}

fn claimed(world: &World, before: Rec, from: u8, reply: Reply, state: &mut State) -> Verdict {
    let wrote = state.record != before;
    match reply {
        Reply::Acquired { fence, attempt, origin } if wrote => {
            unknown::granted(world.policy(from), origin, &mut state.past)?;
            granted(world, before, from, (fence, attempt), state)
        }
        Reply::Acquired { fence, .. } => {
            need(before.kind == Kind::InFlight && before.owner == from, "a worker is granted another's claim")?;
            need(fence == before.fence, "the reply's fencing token differs from the record's")
        }
        Reply::Unknown => {
            need(before.lease_left() == 0, "a live attempt is recorded as unknown")?;
            if wrote {
                unknown::query(&mut state.past);
            }
            Ok(())
        }
        _ if wrote => Err("a refused claim changes the record"),
        Reply::InFlight { left } => {
            need(before.owner != from, "a worker conflicts with its own claim")?;
            need(left <= world.lease_millis(), "the retry delay is longer than a lease")
        }
        Reply::Replay { of, fence, ending } => {
            let other_arguments = of < 3 && world.fingerprint(of) != world.fingerprint(from);
            need(!other_arguments, "a result is replayed for different arguments")?;
            let recorded = state.past.result == of + 1 && fence == before.fence;
            need(recorded && (ending == COMPLETED) == (before.kind == Kind::Completed), "a wrong result is replayed")?;
            let made = of >= 3 || (state.past.began | state.past.found) & (1 << of) != 0;
            need(made, "a result that no body produced is replayed")
        }
        Reply::Mismatch => {
            let other = ![world.fingerprint(from), OPEN, ANY].contains(&before.fingerprint);
            need(other, "a mismatch with the same arguments")
        }
        _ => Ok(()),
    }
}

fn granted(world: &World, before: Rec, to: u8, (fence, attempt): (u8, u8), state: &mut State) -> Verdict {
    let past = &mut state.past;
    need(past.result == 0, "a claim is granted although a result is stored")?;
    if past.lost_nothing() {
        need(fence > past.fence, "the fencing token does not increase")?;
        need(attempt > past.attempt, "the attempt number does not increase")?;
    }
    if before.kind != Kind::None {
        let bound = [world.fingerprint(to), OPEN, ANY].contains(&before.fingerprint);
        need(bound, "a key is claimed again with different arguments")?;
    }
    need(past.let_go != to + 1, "a late claim undoes its own release")?;
    let limit = world.limit(to);
    need(limit == 0 || attempt <= limit, "the attempt limit is exceeded")?;
    past.fence = past.fence.max(fence);
    past.attempt = past.attempt.max(attempt);
    past.last = to + 1;
    past.granted |= 1 << to;
    past.let_go = 0;
    Ok(())
}

/// Checks that no later claim was granted, if a reply says that `from` still holds its claim.
fn unfollowed(from: u8, state: &State) -> Verdict {
    let holds = !state.past.lost_nothing() || state.past.fence <= state.worker(from).fence;
    need(holds, "a superseded claim is reported as still held")
}

/// Checks a restored record. It must have been lost, and no later claim may have been granted.
///
/// After a loss, a new claim can get a lower fencing token because of clock skew or a delayed message. Such a claim may
/// be overwritten once it is released or its lease has expired, but the record must still show that it may have had its
/// side effect.
fn restored(before: Rec, from: u8, state: &State) -> Verdict {
    let past = &state.past;
    need(!past.lost_nothing(), "a record is restored although nothing was lost")?;
    // The same applies after an operator or a release has deleted the record, because nothing then distinguishes older
    // messages from newer ones.
    let excused = [Loss::Vanished, Loss::Deleted, Loss::Shed].into_iter().any(|loss| past.has_seen(loss));
    need(excused || past.last == from + 1, "a record is restored after another claim, with no loss in between")?;
    let mine = state.worker(from);
    let is_earlier = before.kind == Kind::None || before.attempt < mine.attempt && before.fence < mine.fence;
    need(is_earlier, "a restored record overwrites a claim that may be newer")?;
    need(before.lease_left() == 0, "a restored record overwrites a live claim")
}

/// Checks that the claim has ended or was superseded, if a reply says that `from` has lost it.
fn over(before: Rec, from: u8, state: &State) -> Verdict {
    let unfinished = matches!(before.kind, Kind::InFlight | Kind::Unknown);
    let holds = unfinished && state.past.fence == state.worker(from).fence;
    need(!holds || !state.past.lost_nothing(), "a claim that is still held is reported as lost")
}

fn renewed(before: Rec, from: u8, reply: Reply, state: &mut State) -> Verdict {
    match reply {
        Reply::Renewed => {
            need(before.kind == Kind::InFlight, "a renewal revives a claim that has ended")?;
            unfollowed(from, state)
        }
        Reply::Restored => {
            restored(before, from, state)?;
            // The server knows of the claim again.
            state.past.gone &= !(1 << from);
            state.past.last = from + 1;
            state.past.let_go = 0;
            Ok(())
        }
        Reply::Unknown => unfollowed(from, state),
        _ => over(before, from, state),
    }
}

fn completed(before: Rec, request: Request, reply: Reply, state: &mut State) -> Verdict {
    let from = request.from;
    match reply {
        Reply::Completed => unfollowed(from, state)?,
        Reply::Restored => restored(before, from, state)?,
        Reply::Already => return need(state.past.result == from + 1, "a confirmed completion is not stored"),
        _ => {
            need(state.past.result != from + 1, "a stored completion is reported to its worker as lost")?;
            return over(before, from, state);
        }
    }
    let bit = 1 << from;
    need((state.past.began | state.past.found) & bit != 0, "a result that no body produced is stored")?;
    let kind = if request.choice == COMPLETED { Kind::Completed } else { Kind::Failed };
    let is_stored = state.record.kind == kind && state.record.owner == from;
    need(is_stored, "a confirmed completion is not stored")?;
    state.past.result = from + 1;
    state.past.spoke |= bit;
    Ok(())
}

fn released(world: &World, before: Rec, request: Request, reply: Reply, state: &mut State) -> Verdict {
    let sender_bit = 1 << request.from;
    let ran = request.command == Command::Release;
    let owned = before.owner == request.from && matches!(before.kind, Kind::InFlight | Kind::Unknown);
    if reply == Reply::Unchanged {
        let heard = !owned || ran && before.fence != state.worker(request.from).fence;
        return need(heard, "a release by the claim's owner is ignored");
    }
    need(owned, "another worker's claim is released")?;
    let past = &mut state.past;
    need(ran || past.began & sender_bit == 0, "an attempt that began is released as if nothing had run")?;
    need(request.choice != UNKNOWN || reply == Reply::Unknown, "an unknown outcome is reported as a failure")?;
    if ran && request.choice == UNKNOWN {
        past.questioned |= sender_bit;
    } else if ran {
        past.spoke |= sender_bit;
    }
    // Without memory, a store may only be able to delete the record or end its lease.
    let is_shed = state.record.kind == Kind::None || Rec { left: before.left, ..state.record } == before;
    if !(ran || world.is_cramped && is_shed) {
        let withdrawn = u8::from(before.floor != WITHDRAWN);
        need(
            state.record.attempt + withdrawn == before.attempt,
            "a withdrawal does not subtract exactly its own attempt",
        )?;
        past.attempt = past.attempt.saturating_sub(withdrawn);
    }
    match state.record.kind {
        // The attempt count restarts, and only the clock increases the fencing token.
        Kind::None if world.is_cramped => past.lose(Loss::Shed),
        Kind::None | Kind::Released => past.let_go = request.from + 1,
        _ => {}
    }
    let opens = state.record.fingerprint == OPEN && state.record.kind != Kind::None;
    let had_no_effect = !ran || request.choice == REJECTED;
    need(!opens || had_no_effect, "an attempt that may have had its side effect erases its fingerprint")?;
    need(!opens || past.open() == 0, "the fingerprint is erased while an attempt's outcome is unknown")?;
    need(!opens || !past.has_failed, "a rejection erases the fingerprint of a failed attempt")?;
    past.has_failed |= world.rejects && ran && request.choice == RELEASED;
    let only_rejections = world.rejects && had_no_effect && !past.has_failed;
    let must_open = only_rejections && past.open() == 0 && !unknown::follows_takeover(before.origin);
    need(!must_open || opens || state.record.kind != Kind::Released, "an unused key retains its fingerprint")?;
    if ran { unfollowed(request.from, state) } else { Ok(()) }
}

/// Checks the start of the body of `worker`, and updates the history.
pub(crate) fn begins(world: &World, worker: u8, state: &mut State) -> Verdict {
    let mine = *state.worker(worker);
    let past = state.past;
    need(mine.sure > 0, "a body starts on an expired lease")?;
    if past.keeps_owners() {
        let record = state.record;
        let holds = record.kind == Kind::InFlight && record.owner == worker && record.fence == mine.fence;
        need(holds && record.lease_left() > 0, "a body begins on a lease that is not its own")?;
        need(past.result == 0, "a body begins although a completion is recorded")?;
        let rival = |other: u8| other != worker && state.worker(other).phase == Phase::Body;
        need(!(0..3).any(|other| rival(other) && state.worker(other).sure > 0), "two bodies hold valid leases")?;
        let is_first = mine.attempt == 1 && !past.has_seen(Loss::Recounted);
        need(past.began == 0 || !is_first, "a second execution is numbered as the first attempt")?;
    }
    if past.remembers_fences() {
        need(mine.fence > past.began_under, "a body starts under a fencing token that has not increased")?;
    }
    state.past.began_under = past.began_under.max(mine.fence);
    unknown::begins(worker, world.policy(worker), mine.origin, mine.queried, &mut state.past)
}

/// Checks the invariants that must hold in every state.
pub(crate) fn standing(world: &World, state: &State) -> Verdict {
    let record = state.record;
    need(record.lease_left() <= world.lease_millis() + 2, "a claim blocks for longer than a lease")?;
    let open = record.fingerprint == OPEN;
    need(!open || record.kind == Kind::Released, "a claimed record has no fingerprint")?;
    unknown::standing(state)?;
    if !state.past.keeps_owners() {
        return Ok(());
    }
    let mut owners = 0;
    for (number, worker) in (0_u8..).zip(&state.workers) {
        if worker.relies() {
            owners += 1;
            let holds = record.kind == Kind::InFlight && record.owner == number && record.fence == worker.fence;
            let sure = u64::from(worker.sure) * TICK;
            need(holds && record.lease_left() >= sure, "a worker relies on a longer lease than the server holds")?;
        }
    }
    need(owners <= 1, "two workers consider their leases valid")
}
