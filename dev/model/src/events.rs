//! The steps that no worker takes: the passing of time, data loss and operators' requests.

use crate::mutation::Mutation;
use crate::network::{BLOCK, CORRECT, Command, DISCARD, FINISHED, FORGET, FORGET_RUNNING, RUN_AGAIN, Request};
use crate::past::Loss;
use crate::record::{Kind, Rec};
use crate::state::{Replica, State};
use crate::steps::{Label, Model};

impl Model {
    pub(super) fn happen(&mut self, state: &State) {
        self.tick(state);
        if self.world.vanishes && !state.past.has_seen(Loss::Vanished) && state.record.kind != Kind::None {
            let mut gone = *state;
            gone.record = Rec::NONE;
            gone.past.lose(Loss::Vanished);
            self.found(Label::Happens("the record is lost"), gone);
        }
        if self.world.fails_over {
            self.fail_over(state);
        }
        if state.record.kind != Kind::None {
            self.resolve(state);
            self.forget(state);
        }
        self.amend(state);
    }

    fn tick(&mut self, state: &State) {
        let mut later = *state;
        let expires = self.world.expires;
        later.record = state.record.aged(expires);
        if later.record.kind == Kind::None && state.record.kind != Kind::None {
            // If no call finds a crash before its record expires, the crash goes undetected.
            later.past.lose(Loss::Expired);
        }
        if let Replica::At(record) = state.replica {
            later.replica = Replica::At(record.aged(expires));
        }
        for worker in &mut later.workers {
            worker.sure = worker.sure.saturating_sub(1);
            worker.renewed = worker.renewed.saturating_sub(1);
        }
        if expires {
            later.age_requests(self.world.ttl - self.world.lease);
            for worker in 0..self.world.workers {
                later.forget_ended(worker);
            }
        }
        self.found(Label::Happens("a tick passes"), later);
    }

    fn fail_over(&mut self, state: &State) {
        let mut changed = *state;
        let past = &mut changed.past;
        match state.replica {
            Replica::Follows => {
                changed.replica = Replica::At(state.record);
                past.known = past.granted;
                past.known_questioned = past.questioned;
                self.found(Label::Happens("the replica stops replicating"), changed);
            }
            Replica::At(record) => {
                changed.record = record;
                changed.replica = Replica::TookOver;
                past.fail_over(record);
                self.found(Label::Happens("the replica is promoted"), changed);
            }
            Replica::TookOver => {}
        }
    }

    /// An operator inspects an attempt with an unknown outcome, and resolves it.
    fn resolve(&mut self, state: &State) {
        let record = state.record;
        let unfinished = matches!(record.kind, Kind::InFlight | Kind::Unknown);
        let looks = record.lease_left() == 0 || self.is(Mutation::ResolveRunning);
        if unfinished && looks && state.past.resolutions < self.world.resolutions {
            for (choice, what) in
                [(FINISHED, "an operator sets a result"), (RUN_AGAIN, "an operator allows another attempt")]
            {
                let mut sent = *state;
                sent.past.resolutions += 1;
                self.write(&mut sent, choice);
                self.found(Label::Happens(what), sent);
            }
        }
    }

    /// An operator inspects a record, and sends a request to forget it.
    fn forget(&mut self, state: &State) {
        if state.past.forgettings < self.world.forgettings {
            let mut sent = *state;
            sent.past.forgettings += 1;
            self.write(&mut sent, if self.world.forces { FORGET_RUNNING } else { FORGET });
            self.found(Label::Happens("an operator sends `forget` for a record"), sent);
        }
    }

    /// An operator inspects a key, and amends it on the condition that it has not changed.
    fn amend(&mut self, state: &State) {
        if state.past.resolutions < self.world.amendments {
            for (choice, what) in [
                (CORRECT, "an operator stores a result"),
                (BLOCK, "an operator blocks the key"),
                (DISCARD, "an operator sends `forget` for the inspected record"),
            ] {
                if choice == DISCARD && state.record.lease_left() > 0 && !self.world.forces {
                    continue;
                }
                let mut sent = *state;
                sent.past.resolutions += 1;
                self.write(&mut sent, choice);
                self.found(Label::Happens(what), sent);
            }
        }
    }

    fn write(&self, state: &mut State, choice: u8) {
        let Rec { owner: from, fence: number, .. } = state.record;
        let expects = if choice >= CORRECT { state.record.status() } else { 0 };
        for _ in 0..self.world.letters {
            state.send(Request { command: Command::Resolve, from, number, choice, expects, ..Request::NONE });
        }
    }
}
