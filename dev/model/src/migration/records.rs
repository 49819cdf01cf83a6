//! Applies the protocol's pure functions to interned records, which keeps the model's states small.

use std::collections::HashMap;

use idem_core::conformance::Intent;
use idem_core::protocol::locate::Finding;
use idem_core::protocol::{self, Claim, GivenUp, Grant, OnCrash, Release, Stored, Write};
use idem_core::record::{Fence, Record, State};

use crate::hash::Fast;

/// Identifies a record together with its TTL.
pub(super) type Id = u16;
pub(super) const ABSENT: Id = 0;

/// Requests name their claim by its number or, once it is granted, by the record that it wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Change {
    Claim(usize),
    Withdraw(Id),
    Complete(Id),
    Fail(Id),
    FailUnknown(Id),
    ExpireLease,
}

pub(super) struct Records {
    intent: Intent,
    claims: [Claim; 7],
    all: Vec<Option<(Record, u64)>>,
    changes: HashMap<(Id, Change), Id, Fast>,
}

impl Records {
    pub(super) fn new(on_crash: OnCrash) -> Self {
        let intent = Intent::of("model");
        let claims = std::array::from_fn(|_| {
            let mut claim = intent.claim_on_crash(on_crash);
            claim.proposed = Fence::new(1);
            claim
        });
        Self { intent, claims, all: vec![None], changes: HashMap::default() }
    }

    fn stored(&self, id: Id) -> Option<Stored<'_>> {
        self.all[usize::from(id)].as_ref().map(|(record, left)| Stored { record, left: Some(*left) })
    }

    pub(super) fn finding(&self, id: Id) -> Finding {
        Finding::of(&protocol::inspect(self.stored(id)))
    }

    pub(super) fn grant(&self, id: Id) -> Option<Grant> {
        Grant::of(self.stored(id)?.record)
    }

    /// Returns the record after `change`.
    pub(super) fn apply(&mut self, id: Id, change: Change) -> Id {
        if let Some(after) = self.changes.get(&(id, change)) {
            return *after;
        }
        let after = match self.decide(self.stored(id), change) {
            Write::Nothing => id,
            Write::Put { record, life } => self.intern(Some((record, life))),
            other => unreachable!("{change:?} caused {other:?}"),
        };
        self.changes.insert((id, change), after);
        after
    }

    fn intern(&mut self, entry: Option<(Record, u64)>) -> Id {
        let index = self.all.iter().position(|known| *known == entry).unwrap_or(self.all.len());
        if index == self.all.len() {
            self.all.push(entry);
        }
        index.try_into().expect("there are few distinct records")
    }

    fn decide(&self, stored: Option<Stored<'_>>, change: Change) -> Write {
        let release = |held, given_up| {
            let (claim, grant) = self.owner(held).expect("a granted claim");
            let mut request = self.intent.release(claim, Some(grant));
            request.given_up = given_up;
            protocol::release(stored, &request).write
        };
        match change {
            Change::Claim(number) => protocol::claim(stored, &self.claims[number]).write,
            Change::Withdraw(held) => {
                protocol::release(stored, &Release::unused(self.owner(held).expect("a granted claim").0)).write
            }
            Change::Complete(held) => {
                let (claim, grant) = self.owner(held).expect("a granted claim");
                protocol::complete(stored, &self.intent.complete(claim, grant, "1", false)).write
            }
            Change::Fail(held) => release(held, GivenUp::Released),
            Change::FailUnknown(held) => release(held, GivenUp::Unknown),
            Change::ExpireLease => match stored {
                Some(Stored { record: record @ Record { state: State::InFlight(owner), .. }, left: Some(left) }) => {
                    Write::Put { record: record.clone(), life: left.min(owner.floor) }
                }
                _ => Write::Nothing,
            },
        }
    }

    fn owner(&self, held: Id) -> Option<(&Claim, Grant)> {
        let token = self.stored(held)?.record.state.owner()?.token;
        self.claims.iter().find(|claim| claim.token == token).zip(self.grant(held))
    }
}
