//! Generates the steps that are possible in a state.

use std::fmt;

use crate::mutation::Mutation;
use crate::network::{COMPLETED, Command, FAILED, Heard, REJECTED, RELEASED, Request, UNKNOWN};
use crate::record::Kind;
use crate::replies::{RECOVERING, Reply};
use crate::server::Server;
use crate::state::{Phase, State, Worker};
use crate::verdict::Verdict;
use crate::watch;
use crate::world::World;

/// The description of a step in a trace.
#[derive(Clone, Copy)]
pub(crate) enum Label {
    Happens(&'static str),
    Does(u8, &'static str),
    Serves(u8, Command, Reply),
    Hears(u8, Command),
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Happens(what) => f.write_str(what),
            Self::Does(worker, what) => write!(f, "{worker} {what}"),
            Self::Serves(worker, command, reply) => write!(f, "the server runs {command:?} for {worker}: {reply:?}"),
            Self::Hears(worker, command) => write!(f, "{worker} receives the reply to its {command:?}"),
        }
    }
}

/// A step, with the result of checking the invariants.
pub(crate) struct Next {
    pub(crate) label: Label,
    pub(crate) state: State,
    pub(crate) verdict: Verdict,
}

pub(crate) struct Model {
    pub(crate) world: World,
    mutation: Option<Mutation>,
    server: Server,
    next: Vec<Next>,
}

/// The first proposed fencing token. Clock skew is subtracted from it.
const CLOCK: u8 = 10;

impl Model {
    pub(crate) fn new(world: World, mutation: Option<Mutation>) -> Self {
        Self { world, mutation, server: Server::new(world, mutation), next: Vec::new() }
    }

    /// Returns all steps from `state`, always in the same order.
    pub(crate) fn steps(&mut self, state: &State) -> Vec<Next> {
        self.next = Vec::new();
        self.happen(state);
        for worker in 0..self.world.workers {
            match state.worker(worker).phase {
                Phase::Idle => self.idle(state, worker),
                Phase::Claiming => self.claiming(state, worker),
                Phase::Held => self.held(state, worker),
                Phase::Body => self.running(state, worker),
                Phase::Completing => self.completing(state, worker),
                Phase::Ended => {}
            }
        }
        for at in 0..state.requests().len() {
            // Equal requests lead to the same state, so serve only the first.
            if at == 0 || state.requests()[at] != state.requests()[at - 1] {
                self.serve(state, at, false);
                let gives_up = matches!(state.requests()[at].command, Command::Release | Command::Retract);
                if self.world.is_cramped && gives_up && state.record.kind != Kind::None {
                    self.serve(state, at, true);
                }
            }
        }
        for reply in state.replies() {
            self.hear(state, *reply);
        }
        std::mem::take(&mut self.next)
    }

    pub(super) fn found(&mut self, label: Label, state: State) {
        self.judged(label, state, Ok(()));
    }

    fn judged(&mut self, label: Label, state: State, verdict: Verdict) {
        let verdict = verdict.and_then(|()| watch::standing(&self.world, &state));
        let verdict = verdict.and_then(|()| self.server.probe(state.record));
        self.next.push(Next { label, state, verdict });
    }

    pub(super) fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn idle(&mut self, state: &State, worker: u8) {
        if worker > 0 && self.world.are_alike(worker - 1, worker) && state.worker(worker - 1).phase == Phase::Idle {
            return;
        }
        let mut sent = *state;
        let started = state.workers.iter().map(|other| u8::from(other.phase != Phase::Idle)).sum::<u8>();
        let mine = sent.worker_mut(worker);
        mine.phase = Phase::Claiming;
        mine.proposed = CLOCK + started * self.world.pace - self.world.skew[usize::from(worker)];
        mine.sure = self.world.lease;
        mine.claims = 1;
        self.send(&mut sent, worker, Command::Claim, 0);
        self.found(Label::Does(worker, "claims"), sent);
    }

    fn send(&self, state: &mut State, from: u8, command: Command, choice: u8) {
        let mine = *state.worker(from);
        let regardless = match command {
            Command::Renew => self.is(Mutation::RenewalRestoredUnsure),
            Command::Complete => self.is(Mutation::CompletionRestoredUnsure),
            _ => false,
        };
        let restore = (mine.sure > 0 || regardless) && matches!(command, Command::Renew | Command::Complete);
        let number = if command == Command::Renew { mine.renews } else { 0 };
        state.send(Request { command, from, number, choice, restore, ..Request::NONE });
    }

    /// Sends every copy of a release or withdrawal, and ends the worker.
    fn give_up(&mut self, state: &State, worker: u8, (command, choice): (Command, u8), label: Label) {
        let mut sent = *state;
        for _ in 0..self.world.releases {
            self.send(&mut sent, worker, command, choice);
        }
        sent.end(worker);
        self.found(label, sent);
    }

    fn crash(&mut self, state: &State, worker: u8) {
        if !self.world.crashes {
            return;
        }
        let mut ended = *state;
        ended.end(worker);
        self.found(Label::Does(worker, "crashes"), ended);
    }

    fn claiming(&mut self, state: &State, worker: u8) {
        if state.worker(worker).claims < self.world.claims {
            let mut sent = *state;
            let mine = sent.worker_mut(worker);
            mine.claims += 1;
            if self.is(Mutation::LeaseFromRepeatedClaim) {
                mine.sure = self.world.lease;
            }
            self.send(&mut sent, worker, Command::Claim, 0);
            self.found(Label::Does(worker, "repeats its claim"), sent);
        }
        self.give_up(state, worker, (Command::Retract, 0), Label::Does(worker, "is dropped before the reply"));
        self.crash(state, worker);
    }

    fn held(&mut self, state: &State, worker: u8) {
        let mine = state.worker(worker);
        if mine.origin == RECOVERING && !mine.queried && !self.is(Mutation::RecoveryNotAsked) {
            self.query_outcome(state, worker);
        } else if mine.sure > 0 || self.is(Mutation::BodyOnDeadLease) || mine.queried && self.is(Mutation::AskOutlasts)
        {
            let mut begun = *state;
            begun.worker_mut(worker).phase = Phase::Body;
            let verdict = watch::begins(&self.world, worker, &mut begun);
            self.judged(Label::Does(worker, "begins its body"), begun, verdict);
        }
        self.renew(state, worker);
        self.give_up(state, worker, (Command::Retract, 0), Label::Does(worker, "is dropped before its body"));
        self.crash(state, worker);
    }

    /// Runs the `recover` lookup. Its result may be stale, so it can always find nothing.
    fn query_outcome(&mut self, state: &State, worker: u8) {
        let mut heard = *state;
        heard.worker_mut(worker).queried = true;
        self.found(Label::Does(worker, "runs its lookup, which finds nothing"), heard);
        if state.past.began & !(1 << worker) != 0 {
            let mut heard = *state;
            heard.past.found |= 1 << worker;
            self.complete(&heard, worker, "completes with the result of its lookup", COMPLETED);
        }
        self.give_up(state, worker, (Command::Release, UNKNOWN), Label::Does(worker, "runs its lookup, which fails"));
    }

    fn renew(&mut self, state: &State, worker: u8) {
        let renews = self.world.renewers & (1 << worker) != 0;
        if renews && state.worker(worker).renews < self.world.renews {
            let mut sent = *state;
            let mine = sent.worker_mut(worker);
            mine.renews += 1;
            mine.renewed = self.world.lease;
            sent.drop_replies(|reply| reply.to == worker && reply.command == Command::Renew);
            self.send(&mut sent, worker, Command::Renew, 0);
            self.found(Label::Does(worker, "renews"), sent);
        }
    }

    fn running(&mut self, state: &State, worker: u8) {
        self.renew(state, worker);
        self.complete(state, worker, "completes", COMPLETED);
        if self.world.concludes {
            self.complete(state, worker, "fails with a final error", FAILED);
        }
        let World { fails, unknown, rejects, .. } = self.world;
        if fails {
            self.give_up(state, worker, (Command::Release, RELEASED), Label::Does(worker, "fails and releases"));
        }
        if unknown {
            self.give_up(state, worker, (Command::Release, UNKNOWN), Label::Does(worker, "has an unknown outcome"));
        }
        if rejects {
            self.give_up(state, worker, (Command::Release, REJECTED), Label::Does(worker, "rejects its arguments"));
        }
        if self.is(Mutation::RetractAfterBody) {
            self.give_up(state, worker, (Command::Retract, 0), Label::Does(worker, "fails and withdraws its claim"));
        }
        self.crash(state, worker);
    }

    fn completing(&mut self, state: &State, worker: u8) {
        let mine = state.worker(worker);
        if mine.completions < self.world.completions {
            self.complete(state, worker, "repeats its completion", mine.ending);
        }
        self.crash(state, worker);
    }

    fn complete(&mut self, state: &State, worker: u8, what: &'static str, ending: u8) {
        let mut sent = *state;
        let mine = sent.worker_mut(worker);
        mine.phase = Phase::Completing;
        mine.ending = ending;
        mine.completions += 1;
        sent.drop_replies(|reply| reply.to == worker);
        self.send(&mut sent, worker, Command::Complete, ending);
        // The worker has no further step after its last completion.
        if sent.worker(worker).completions == self.world.completions {
            sent.end(worker);
        }
        self.found(Label::Does(worker, what), sent);
    }

    fn serve(&mut self, state: &State, at: usize, is_cramped: bool) {
        let mut served = *state;
        let request = served.take(at);
        let worker = request.from;
        let sender = if request.command == Command::Resolve { Worker::IDLE } else { *state.worker(worker) };
        // A refused request has the same effect as a lost one.
        let Some((reply, after)) = self.server.decide(state.record, request, &sender, is_cramped) else { return };
        served.record = after;
        let verdict = watch::served(&self.world, state.record, request, reply, &mut served);
        let label = Label::Serves(worker, request.command, reply);
        if request.command == Command::Resolve {
            return self.judged(label, served, verdict);
        }
        served.forget_ended(worker);
        let none = Heard { command: request.command, to: worker, number: request.number, ..Heard::NONE };
        let mine = served.worker(worker);
        match reply {
            Reply::Acquired { fence, attempt, origin } if mine.phase == Phase::Claiming => {
                served.send_reply(Heard { fence, attempt, origin, ..none });
            }
            Reply::Renewed | Reply::Restored
                if matches!(mine.phase, Phase::Held | Phase::Body) && mine.renews == request.number =>
            {
                served.send_reply(none);
            }
            _ => {}
        }
        self.judged(label, served, verdict);
    }

    fn hear(&mut self, state: &State, reply: Heard) {
        let worker = reply.to;
        let label = Label::Hears(worker, reply.command);
        let mut heard = *state;
        if reply.command == Command::Renew {
            heard.drop_replies(|other| *other == reply);
            let from_reply = self.is(Mutation::RenewalFromItsReply);
            let mine = heard.worker_mut(worker);
            mine.sure = mine.sure.max(if from_reply { self.world.lease } else { mine.renewed });
            mine.renewed = 0;
        } else {
            heard.drop_replies(|other| other.to == worker);
            let mine = heard.worker_mut(worker);
            mine.fence = reply.fence;
            mine.attempt = reply.attempt;
            mine.origin = reply.origin;
            mine.phase = Phase::Held;
            let goes_on = self.is(Mutation::BodyOnDeadLease) || self.is(Mutation::LateAnswerRenewed);
            if mine.sure == 0 && !goes_on {
                // The lease expired before the reply arrived, so the body must not start.
                return self.give_up(&heard, worker, (Command::Retract, 0), label);
            }
        }
        self.found(label, heard);
    }
}
