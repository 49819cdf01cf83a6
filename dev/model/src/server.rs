//! The model's server, which calls the protocol's pure functions with real requests and records.

use std::collections::HashMap;

use idem_core::conformance::Intent;
use idem_core::protocol::{
    self, Amend, Amendment, Claim, Expected, Grant, OnCrash, Resolution, Resolve, Step, Stored, UNKNOWN_TTL, Write,
};
use idem_core::record::{Ending, Fence, Kept, Owner, Record, State as RecordState, Token};
use idem_core::{Codec, Fingerprint};

use crate::decision::{Decision, Query};
use crate::hash::Fast;
use crate::mutation::Mutation;
use crate::network::{BLOCK, CORRECT, Command, FAILED, FINISHED, FORGET, GIVEN_UP, RUN_AGAIN, Request};
use crate::record::{ANY, FOREVER, Kind, NOBODY, OPEN, OPERATOR, Rec, WITHDRAWN};
use crate::replies::{ORIGINS, Reply, origin, small};
use crate::state::Worker;
use crate::world::{TICK, World};

/// The server. It caches each decision, because the protocol's functions are pure.
pub(crate) struct Server {
    world: World,
    mutation: Option<Mutation>,
    intents: [Intent; 2],
    tokens: [Token; 5],
    decided: HashMap<Query, Decision, Fast>,
    pub(super) probed: HashMap<Rec, Result<(), &'static str>, Fast>,
}

/// How [`WITHDRAWN`] is stored.
const WITHDRAWN_FLOOR: u64 = 9_999_999_999_999;

impl Server {
    pub(crate) fn new(world: World, mutation: Option<Mutation>) -> Self {
        let intent = Intent::of("model");
        let other = intent.with_other_arguments();
        let tokens = [(); 5].map(|()| Token::random());
        Self {
            world,
            mutation,
            intents: [intent, other],
            tokens,
            decided: HashMap::default(),
            probed: HashMap::default(),
        }
    }

    /// Returns the reply to a request, and the resulting record.
    pub(crate) fn decide(&mut self, record: Rec, request: Request, sender: &Worker, is_cramped: bool) -> Decision {
        let Request { command, from, number, choice, restore, .. } = request;
        let (fence, attempt, origin) = match command {
            Command::Claim => (sender.proposed, 0, 0),
            Command::Retract => (0, 0, 0),
            Command::Resolve => (number, request.expects, 0),
            _ => (sender.fence, sender.attempt, sender.origin),
        };
        // Irrelevant parameters get fixed values, so that equivalent queries share a cache entry.
        let (policy, limit) = match command {
            Command::Claim => (self.world.policy(from), self.world.limit(from)),
            _ => (OnCrash::Rerun, 0),
        };
        let from = if command == Command::Resolve { NOBODY } else { from };
        self.query(Query { record, command, from, restore, choice, fence, attempt, origin, policy, limit, is_cramped })
    }

    pub(crate) fn query(&mut self, query: Query) -> Decision {
        if let Some(known) = self.decided.get(&query) {
            return *known;
        }
        let decision = self.perturbed(&query);
        self.decided.insert(query, decision);
        decision
    }

    /// Returns the protocol's decision, with the mutation applied to its input and output.
    fn perturbed(&self, query: &Query) -> Decision {
        let Some(mutation) = self.mutation else { return self.evaluate(query) };
        let mutated = mutation.show(query, self.fingerprint(query));
        let (reply, after) = self.evaluate(&mutated).or_else(|| mutation.unrefused(query))?;
        let after = if after == mutated.record { query.record } else { after };
        Some(mutation.tamper(query, reply, after))
    }

    fn evaluate(&self, query: &Query) -> Decision {
        let shown = query.record;
        let record = self.record(shown);
        let left = if shown.left == FOREVER { UNKNOWN_TTL } else { u64::from(shown.left) * TICK };
        let stored = record.as_ref().map(|record| Stored { record, left: Some(left) });
        let intent = &self.intents[usize::from(self.fingerprint(query))];
        let claim = self.claim(query, intent);
        let grant = granted(query, &claim);
        Some(match query.command {
            Command::Claim => self.outcome(shown, protocol::claim(stored, &claim)),
            Command::Renew => self.outcome(shown, protocol::renew(stored, &intent.renew(&claim, grant, query.restore))),
            Command::Complete => {
                let mut request = intent.complete(&claim, grant, vec![query.from], query.restore);
                request.retention = claim.ttl;
                request.ending = if query.choice == FAILED { Ending::Failed } else { Ending::Completed };
                self.outcome(shown, protocol::complete(stored, &request))
            }
            Command::Release | Command::Retract => {
                let mut request = intent.release(&claim, (query.command == Command::Release).then_some(grant));
                request.ttl = claim.ttl;
                request.given_up = GIVEN_UP[usize::from(query.choice)];
                if query.is_cramped {
                    self.outcome(shown, protocol::release_without_memory(stored, &request)?)
                } else {
                    self.outcome(shown, protocol::release(stored, &request))
                }
            }
            Command::Resolve if query.choice >= CORRECT => {
                self.outcome(shown, protocol::amend(stored, &self.amend(query, &claim)))
            }
            Command::Resolve => self.outcome(shown, protocol::resolve(stored, &self.resolve(query, &claim))),
            Command::None => unreachable!("no request"),
        })
    }

    /// Returns the fingerprint of the query's sender. A sender that is not a worker uses the record's.
    fn fingerprint(&self, query: &Query) -> u8 {
        match query.from {
            worker @ 0..3 => self.world.fingerprint(worker),
            _ => query.record.fingerprint % OPEN,
        }
    }

    fn claim(&self, query: &Query, intent: &Intent) -> Claim {
        let mut claim = intent.claim_from(Fence::new(query.fence.into()));
        claim.token = self.tokens[usize::from(query.from)];
        claim.lease = self.world.lease_millis();
        claim.ttl = u64::from(self.world.ttl) * TICK;
        claim.on_crash = query.policy;
        claim.max_attempts = (query.limit > 0).then_some(query.limit.into());
        claim
    }

    fn resolve(&self, query: &Query, claim: &Claim) -> Resolve {
        let resolution = match query.choice {
            FINISHED => Resolution::Finished(Ending::Completed, stored_result(OPERATOR)),
            RUN_AGAIN => Resolution::RunAgain,
            FORGET => Resolution::Forget,
            _ => Resolution::ForgetRunning,
        };
        let mut request = self.intents[0].resolve(Fence::new(query.fence.into()), resolution);
        request.ttl = claim.ttl;
        request
    }

    fn amend(&self, query: &Query, claim: &Claim) -> Amend {
        use Expected::{Absent, Completed, Failed, InFlight, Released, Unknown};
        let fence = Fence::new(query.fence.into());
        // In the order of `Kind`.
        let statuses = [Absent, InFlight(fence), Released(fence), Unknown(fence), Completed(fence), Failed(fence)];
        let amendment = match query.choice {
            CORRECT => Amendment::Finished(Ending::Completed, stored_result(OPERATOR)),
            BLOCK => Amendment::Unknown,
            _ => Amendment::Forget,
        };
        let mut request = self.intents[0].amend(statuses[usize::from(query.attempt)], amendment);
        if request.expected == Absent {
            request.fence = Fence::new(1);
        }
        request.token = self.tokens[usize::from(NOBODY)];
        request.ttl = claim.ttl;
        request
    }

    fn record(&self, shown: Rec) -> Option<Record> {
        let token = self.tokens[usize::from(shown.owner) % self.tokens.len()];
        let floor = if shown.floor == WITHDRAWN { WITHDRAWN_FLOOR } else { shown.floor.into() };
        let claimed = Owner { token, floor, origin: ORIGINS[usize::from(shown.origin)] };
        let state = match shown.kind {
            Kind::None => return None,
            Kind::InFlight => RecordState::InFlight(claimed),
            Kind::Released => RecordState::Released(claimed),
            Kind::Unknown => RecordState::Unknown(claimed),
            Kind::Completed => RecordState::Completed(stored_result(shown.owner)),
            Kind::Failed => RecordState::Failed(stored_result(shown.owner)),
        };
        let bound = self.intents.get(usize::from(shown.fingerprint)).map(|intent| intent.fingerprint);
        Some(Record {
            fingerprint: bound.or((shown.fingerprint == ANY).then_some(Fingerprint::ANY)),
            fence: Fence::new(shown.fence.into()),
            attempt: shown.attempt.into(),
            state,
        })
    }

    fn outcome<R: Into<Reply>>(&self, before: Rec, step: Step<R>) -> (Reply, Rec) {
        let after = match step.write {
            Write::Nothing => before,
            Write::Extend { life } => Rec { left: ticks(life), ..before },
            Write::Put { record, life } => Rec { left: ticks(life), ..self.seen(&record) },
            Write::Delete => Rec::NONE,
        };
        (step.reply.into(), after)
    }

    fn seen(&self, record: &Record) -> Rec {
        let bound = match record.fingerprint {
            None => OPEN,
            Some(Fingerprint::ANY) => ANY,
            Some(bound) => u8::from(bound != self.intents[0].fingerprint),
        };
        let fence = small(record.fence.get());
        let base = Rec { fence, attempt: small(record.attempt.into()), fingerprint: bound, ..Rec::NONE };
        let unfinished = |kind, claimed: &Owner| {
            let owner = self.tokens.iter().position(|token| *token == claimed.token).expect("a known token");
            let floor = match claimed.floor {
                WITHDRAWN_FLOOR => WITHDRAWN,
                floor => u16::try_from(floor).expect("a small floor"),
            };
            Rec { kind, owner: small(owner as u64), floor, origin: origin(claimed.origin), ..base }
        };
        match &record.state {
            RecordState::InFlight(claimed) => unfinished(Kind::InFlight, claimed),
            RecordState::Released(claimed) => unfinished(Kind::Released, claimed),
            RecordState::Unknown(claimed) => unfinished(Kind::Unknown, claimed),
            RecordState::Completed(result) => Rec { kind: Kind::Completed, owner: result.payload[0], ..base },
            RecordState::Failed(result) => Rec { kind: Kind::Failed, owner: result.payload[0], ..base },
            other => unreachable!("the model does not support this record state: {other:?}"),
        }
    }
}

fn stored_result(owner: u8) -> Kept {
    Kept { codec: Some(Codec::Json), payload: vec![owner].into(), trace: None }
}

fn ticks(ttl: u64) -> u8 {
    if ttl >= UNKNOWN_TTL {
        return FOREVER;
    }
    assert_eq!(ttl % TICK, 0, "a TTL must be a whole number of ticks");
    small(ttl / TICK)
}

/// Returns the grant that the query's sender has received.
fn granted(query: &Query, claim: &Claim) -> Grant {
    let mut record = claim.first_record();
    record.fence = Fence::new(query.fence.into());
    record.attempt = query.attempt.into();
    if let RecordState::InFlight(claimed) = &mut record.state {
        claimed.origin = ORIGINS[usize::from(query.origin)];
    }
    Grant::of(&record).expect("a record in flight")
}
