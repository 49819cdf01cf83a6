//! Decides the next step of a pending write, without clocks or I/O.

use std::time::Duration;

use crate::clock::Instant;
use crate::store::StoreError;

const FIRST_PAUSE: Duration = Duration::from_millis(5);
const FIRST_PAUSE_AFTER_REPLY: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The time for a claim to reach the store after its withdrawal, which may have used another connection.
const OVERTAKEN_CLAIM: Duration = Duration::from_millis(400);
/// During a failover, a write and its confirmation can reach different servers for about this long.
const SETTLING: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Withdrawal,
    /// A release after an ordinary error or a rejection.
    Release,
    Unknown,
    Result,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Send,
    /// Wait for the durability level.
    Confirm,
    Done,
}

/// The result of sending or confirming a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The store holds the write.
    Accepted,
    /// The store does not hold the claim.
    Refused,
    /// Another call or an operator has replaced the claim.
    Superseded,
    /// The write has reached the required durability level.
    Durable,
    /// The write is in a fallback store that is exempt from the required durability level.
    Exempt,
    /// The store cannot provide the required durability level.
    Unsupported,
    /// The write has not reached the required durability level yet.
    NotYet,
    /// The record no longer holds the write.
    Changed,
    TimedOut,
    Disconnected,
    /// The request failed for another reason.
    Failed,
}

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts about the write")]
pub(super) struct State {
    kind: Kind,
    /// Whether the write must reach a durability level. A withdrawal is never confirmed, so there this says whether the
    /// withdrawn claim had to reach one.
    pub(super) needs_confirmation: bool,
    pub(super) began: Instant,
    /// When the lease expires. Until then, a write that is not durable is resent in case a failover loses it.
    pub(super) lease_deadline: Instant,
    /// How long after `began` the record expires. From then on, no store can accept the write.
    ttl: Duration,
    pub(super) step: Step,
    /// How long to wait before `step`.
    pub(super) pause: Duration,
    /// The number of backoff pauses so far. It is reset at the store's first reply.
    pub(super) tries: u8,
    pub(super) timeouts: u8,
    /// Whether the store has replied to the write.
    pub(super) has_reply: bool,
    /// Whether the store has also replied to a resend of the write.
    has_second_reply: bool,
    /// Whether the store holds the write, as far as is known.
    pub(super) is_recorded: bool,
    /// When confirmations started to report that the record no longer holds the write.
    changed_since: Option<Instant>,
}

impl Reply {
    pub(super) fn from_error(error: &StoreError) -> Self {
        match error {
            _ if error.is_timeout() => Self::TimedOut,
            StoreError::Ambiguous(_) => Self::Disconnected,
            _ => Self::Failed,
        }
    }
}

impl State {
    pub(super) fn new(
        kind: Kind,
        needs_confirmation: bool,
        now: Instant,
        lease_deadline: Instant,
        ttl: Duration,
    ) -> Self {
        Self {
            kind,
            needs_confirmation,
            began: now,
            lease_deadline,
            ttl,
            step: Step::Send,
            pause: Duration::ZERO,
            tries: 0,
            timeouts: 0,
            has_reply: false,
            has_second_reply: false,
            is_recorded: false,
            changed_since: None,
        }
    }

    pub(super) fn is_repeated_withdrawal(&self) -> bool {
        self.kind == Kind::Withdrawal && self.has_reply
    }

    /// Returns whether a shutdown waits for the next step. A withdrawal is resent throughout the lease, but a shutdown
    /// waits only for the reply to one resend, and only if the store has not seen the claim.
    pub(super) fn delays_shutdown(&self) -> bool {
        !self.is_repeated_withdrawal() || !(self.is_recorded || self.has_second_reply)
    }
}

/// Returns the state after `reply`.
pub(super) fn next(before: State, reply: Reply, now: Instant) -> State {
    let mut state = State { step: step_after(&before, reply, now), ..before };
    match reply {
        Reply::Accepted => {
            state.has_reply = true;
            state.is_recorded = true;
        }
        // If the store accepted an unknown outcome and refuses it when it is resent, the outcome has been resolved, so
        // it still counts as recorded. If the store refuses a resent result, the result has been lost.
        Reply::Refused | Reply::Superseded => {
            state.has_reply = true;
            state.is_recorded = state.is_recorded && state.kind == Kind::Unknown;
        }
        Reply::Changed => state.changed_since = Some(before.changed_since.unwrap_or(now)),
        Reply::NotYet => state.changed_since = None,
        Reply::TimedOut => state.timeouts = state.timeouts.saturating_add(1),
        _ => {}
    }
    state.has_second_reply |= before.has_reply && matches!(reply, Reply::Accepted | Reply::Refused);
    if state.has_reply && !before.has_reply {
        state.tries = 0;
    }
    match pause_after(&before, reply, &state, now).filter(|pause| now + *pause < state.began + state.ttl) {
        Some(pause) => State { pause, tries: state.tries.saturating_add(u8::from(!pause.is_zero())), ..state },
        None => State { step: Step::Done, ..state },
    }
}

fn step_after(state: &State, reply: Reply, now: Instant) -> Step {
    let is_settling = state.changed_since.is_none_or(|since| now - since < SETTLING);
    match (reply, state.kind) {
        // A refused withdrawal is resent too, because its claim may still be in transit to the store.
        (Reply::TimedOut | Reply::Disconnected | Reply::Failed | Reply::Changed, _)
        | (Reply::Refused, Kind::Withdrawal) => Step::Send,
        // Resend the withdrawal, because a failover may promote a replica that has only the claim.
        (Reply::Accepted, Kind::Withdrawal) if state.needs_confirmation => Step::Send,
        (Reply::Accepted | Reply::NotYet, _) if state.needs_confirmation => Step::Confirm,
        // A refusal is ambiguous here: the store may have lost the claim, or an earlier try may have released it
        // already. A confirmation tells the two apart, because it checks that the record is released.
        (Reply::Refused, Kind::Release) if state.needs_confirmation && is_settling => Step::Confirm,
        _ => Step::Done,
    }
}

/// Returns the pause before the next step, or `None` if another step would be pointless.
fn pause_after(before: &State, reply: Reply, state: &State, now: Instant) -> Option<Duration> {
    let lease_left = state.lease_deadline.saturating_duration_since(now);
    let backoff = |first: Duration| first.saturating_mul(1 << state.tries.min(16));
    if state.step == Step::Done {
        None
    } else if state.is_repeated_withdrawal() {
        let pause = if state.is_recorded || before.has_reply { backoff(LONGEST_PAUSE) } else { OVERTAKEN_CLAIM };
        (lease_left > LONGEST_PAUSE / 2).then_some(pause.min(lease_left / 2))
    } else if (before.step, state.step) == (Step::Send, Step::Confirm) {
        (!before.has_reply || !lease_left.is_zero()).then_some(Duration::ZERO)
    } else {
        // A lost record can be restored only during the lease, so pauses get shorter as the lease nears its expiry.
        let first = if state.has_reply { FIRST_PAUSE_AFTER_REPLY } else { FIRST_PAUSE };
        let longest = if lease_left.is_zero() { LONGEST_PAUSE } else { (lease_left / 4).clamp(first, LONGEST_PAUSE) };
        let pause = backoff(first).min(longest);
        (reply != Reply::NotYet || lease_left > pause).then_some(pause)
    }
}

#[cfg(test)]
mod tests;
