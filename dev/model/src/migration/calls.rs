//! The steps of a call during a migration, as in `call/claim/locate.rs`, and the invariants for starting a body.

use idem_core::protocol::OnCrash;
use idem_core::protocol::locate::{Finding, locate};
use idem_core::record::Origin;

use super::records::{ABSENT, Change, Id, Records};
use crate::verdict::{Verdict, need};

const NEW: usize = 0;
const OLD: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    OldOnly,
    Overlap,
    Fallback,
    NewOnly,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rollout<'a> {
    /// The phase of each call's process.
    pub(super) phases: &'a [Phase],
    /// The number of claims that a call may send.
    pub(super) tries: u8,
    pub(super) on_crash: OnCrash,
    pub(super) looks_again: bool,
    /// Whether a retry may move to a location in which an unused claim's lease has expired.
    pub(super) excuses_abandoned_claims: bool,
}

/// A granted claim. Its lease is valid for as long as the location holds exactly this record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Held {
    at: usize,
    record: Id,
}

/// What a call does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Start,
    LookAtHome { away: Finding },
    Claim { at: usize, found: Finding },
    LookAgain { held: Held, before: Finding },
    Withdraw(Held),
    Begin { held: Held, other: Finding },
    Run(Held),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) records: [Id; 2],
    stages: [Stage; 3],
    withdrawals: [u8; 3],
    /// The calls whose body has started and has no recorded outcome.
    open: [bool; 3],
    /// The locations in which a body has started.
    used: [bool; 2],
    /// The locations in which the lease of an unused claim has expired.
    abandoned: [bool; 2],
    pub(super) violation: Option<&'static str>,
}

impl State {
    pub(super) const START: Self = Self {
        records: [ABSENT; 2],
        stages: [Stage::Start; 3],
        withdrawals: [0; 3],
        open: [false; 3],
        used: [false; 2],
        abandoned: [false; 2],
        violation: None,
    };

    pub(super) fn describe(&self, records: &Records) -> String {
        let [new, old] = self.records.map(|id| records.finding(id));
        format!("  new: {new:?}, old: {old:?}, next: {:?}", self.stages)
    }

    fn holds(&self, held: Held) -> bool {
        self.records[held.at] == held.record
    }

    fn with(mut self, call: usize, stage: Stage) -> Self {
        self.stages[call] = stage;
        self
    }

    fn after(mut self, at: usize, change: Change, records: &mut Records) -> Self {
        self.records[at] = records.apply(self.records[at], change);
        self
    }
}

impl Rollout<'_> {
    pub(super) fn steps(&self, state: &State, records: &mut Records) -> Vec<State> {
        let mut steps: Vec<_> = (0..self.phases.len()).flat_map(|call| self.advance(state, call, records)).collect();
        for at in [NEW, OLD] {
            let mut next = state.after(at, Change::ExpireLease, records);
            if next != *state {
                next.abandoned[at] |= !state.stages.contains(&Stage::Run(Held { at, record: state.records[at] }));
                steps.push(next);
            }
        }
        steps
    }

    /// Returns the possible results of a call's next step. In the first one, nothing fails.
    fn advance(&self, state: &State, call: usize, records: &mut Records) -> Vec<State> {
        let home = if matches!(self.phases[call], Phase::OldOnly | Phase::Overlap) { OLD } else { NEW };
        let has_fallback = matches!(self.phases[call], Phase::Overlap | Phase::Fallback);
        let choose = |at, here, there| locate(&if at == NEW { [here, there] } else { [there, here] }, home, false);
        let target = |at_home, away| match choose(home, at_home, away) {
            Some(at) => Stage::Claim { at, found: if at == home { at_home } else { away } },
            None => Stage::Done,
        };
        let look_up = |at: usize, then: &dyn Fn(Finding) -> Stage| {
            [records.finding(state.records[at]), Finding::Unreachable].map(|found| state.with(call, then(found))).into()
        };
        let begin =
            |held: Held, records: &Records| Stage::Begin { held, other: records.finding(state.records[1 - held.at]) };
        match state.stages[call] {
            Stage::Start if !has_fallback => vec![state.with(call, Stage::Claim { at: home, found: Finding::Absent })],
            Stage::Start => look_up(1 - home, &|away| match away {
                Finding::Absent => target(Finding::Absent, away),
                _ => Stage::LookAtHome { away },
            }),
            Stage::LookAtHome { away } => look_up(home, &|at_home| target(at_home, away)),
            Stage::Claim { at, found } => {
                let next = state.after(at, Change::Claim(call + 3 * usize::from(state.withdrawals[call])), records);
                let held = Held { at, record: next.records[at] };
                let then = match records.grant(held.record).filter(|_| next != *state) {
                    Some(grant) if has_fallback && self.looks_again => {
                        Stage::LookAgain { held, before: found.before(grant) }
                    }
                    Some(_) => begin(held, records),
                    None => Stage::Done,
                };
                vec![next.with(call, then)]
            }
            Stage::LookAgain { held, before } => look_up(1 - held.at, &|other| {
                if choose(held.at, before, other) == Some(held.at) {
                    begin(held, records)
                } else {
                    Stage::Withdraw(held)
                }
            }),
            Stage::Begin { held, other } if state.holds(held) => {
                let mut next = state.with(call, Stage::Run(held));
                next.violation = self.may_begin(state, held, other, records).err();
                next.open[call] = true;
                next.used[held.at] = true;
                vec![next]
            }
            Stage::Begin { held, .. } | Stage::Withdraw(held) => {
                let mut next = state.after(held.at, Change::Withdraw(held.record), records);
                let starts_over = state.withdrawals[call] + 1 < self.tries;
                next.withdrawals[call] += u8::from(starts_over);
                vec![next.with(call, if starts_over { Stage::Start } else { Stage::Done })]
            }
            Stage::Run(Held { at, record }) => {
                let end = |change| {
                    let mut next = state.after(at, change, records);
                    next.open[call] = next == *state || change == Change::FailUnknown(record);
                    next.with(call, Stage::Done)
                };
                [Change::Complete(record), Change::Fail(record), Change::FailUnknown(record)].map(end).into()
            }
            Stage::Done => Vec::new(),
        }
    }

    /// `other` is what the other location held when the call sent its last request.
    fn may_begin(&self, state: &State, held: Held, other: Finding, records: &Records) -> Verdict {
        let has_rival = state.stages.iter().any(|stage| matches!(stage, Stage::Run(rival) if state.holds(*rival)));
        need(!has_rival, "two bodies run at once")?;
        let origin = records.grant(held.record).expect("a granted claim").origin;
        let is_takeover = origin.follows_takeover();
        need(is_takeover || !state.open.contains(&true), "a crash is hidden from the next run")?;
        need(other != Finding::Finished, "a body runs after a stored result")?;
        need(other != Finding::Blocked || origin == Origin::Recovering, "an unknown outcome is ignored")?;
        let is_excused =
            self.excuses_abandoned_claims && is_takeover && (state.abandoned[held.at] || state.used[held.at]);
        need(!state.used[1 - held.at] || is_excused, "a key runs in both locations")
    }

    /// Returns whether, after all calls have died, a new call in each phase gets a result without withdrawing a claim.
    /// An unknown outcome counts as a result unless the call can recover it.
    pub(super) fn makes_progress(&self, state: &State, records: &mut Records) -> bool {
        let expired = state.records.map(|id| records.apply(id, Change::ExpireLease));
        self.phases.chunks(1).all(|phases| {
            // No other call gets to a third try, so its token is unused.
            let mut state = State { records: expired, withdrawals: [2, 0, 0], ..State::START };
            let mut target = None;
            while let Some(&next) = (Rollout { phases, ..*self }).advance(&state, 0, records).first() {
                if let Stage::Claim { at, .. } = state.stages[0] {
                    target = Some(at);
                }
                state = next;
            }
            let found = target.map(|at| records.finding(state.records[at]));
            found == Some(Finding::Finished) || (found == Some(Finding::Blocked) && self.on_crash != OnCrash::Recover)
        })
    }
}
