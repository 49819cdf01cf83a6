//! The server of a world: the pure functions of the protocol, fed with real requests and records.

use std::collections::HashMap;

use idem_core::conformance::Intent;
use idem_core::protocol::{
    self, Amend, Amendment, Claim, Expected, Grant, OnCrash, Resolution, Resolve, Step, Stored, UNKNOWN_TTL, Write,
};
use idem_core::record::{Ending, Fence, Kept, Owner, Record, State as RecordState, Token};
use idem_core::{Codec, Fingerprint};

use crate::decision::{Decision, Question};
use crate::hash::Fast;
use crate::mutation::Mutation;
use crate::network::{BLOCK, CORRECT, FAILED, FINISHED, FORGET, GIVEN_UP, RUN_AGAIN, Request, Verb};
use crate::record::{ANY, FOREVER, Kind, NOBODY, OPEN, PERSON, Rec, WITHDRAWN};
use crate::replies::{ORIGINS, Reply, origin, small};
use crate::state::Worker;
use crate::world::{TICK, World};

/// The server. The same question is put to the code once: the functions are pure.
pub(crate) struct Server {
    world: World,
    mutation: Option<Mutation>,
    intents: [Intent; 2],
    tokens: [Token; 5],
    decided: HashMap<Question, Decision, Fast>,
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

    /// The answer to a request, and the record after it.
    pub(crate) fn decide(&mut self, record: Rec, request: Request, sender: &Worker, is_cramped: bool) -> Decision {
        let Request { verb, from, number, choice, restore, .. } = request;
        let (fence, attempt, origin) = match verb {
            Verb::Claim => (sender.proposed, 0, 0),
            Verb::Retract => (0, 0, 0),
            Verb::Resolve => (number, request.expects, 0),
            _ => (sender.fence, sender.attempt, sender.origin),
        };
        // What does not bear on the question is left out of it.
        let (policy, limit) = match verb {
            Verb::Claim => (self.world.policy(from), self.world.limit(from)),
            _ => (OnCrash::Rerun, 0),
        };
        let from = if verb == Verb::Resolve { NOBODY } else { from };
        self.answer(Question { record, verb, from, restore, choice, fence, attempt, origin, policy, limit, is_cramped })
    }

    pub(crate) fn answer(&mut self, question: Question) -> Decision {
        if let Some(known) = self.decided.get(&question) {
            return *known;
        }
        let decision = self.perturbed(&question);
        self.decided.insert(question, decision);
        decision
    }

    /// The decision of the code about what the mutation shows it, as the mutation lets it be seen.
    fn perturbed(&self, question: &Question) -> Decision {
        let Some(mutation) = self.mutation else { return self.ask(question) };
        let asked = mutation.show(question, self.fingerprint(question));
        let (reply, after) = self.ask(&asked).or_else(|| mutation.unrefused(question))?;
        let after = if after == asked.record { question.record } else { after };
        Some(mutation.tamper(question, reply, after))
    }

    fn ask(&self, question: &Question) -> Decision {
        let shown = question.record;
        let record = self.record(shown);
        let left = if shown.left == FOREVER { UNKNOWN_TTL } else { u64::from(shown.left) * TICK };
        let stored = record.as_ref().map(|record| Stored { record, left: Some(left) });
        let intent = &self.intents[usize::from(self.fingerprint(question))];
        let claim = self.claim(question, intent);
        let grant = granted(question, &claim);
        Some(match question.verb {
            Verb::Claim => self.outcome(shown, protocol::claim(stored, &claim)),
            Verb::Renew => self.outcome(shown, protocol::renew(stored, &intent.renew(&claim, grant, question.restore))),
            Verb::Complete => {
                let mut request = intent.complete(&claim, grant, vec![question.from], question.restore);
                request.retention = claim.ttl;
                request.ending = if question.choice == FAILED { Ending::Failed } else { Ending::Completed };
                self.outcome(shown, protocol::complete(stored, &request))
            }
            Verb::Release | Verb::Retract => {
                let mut request = intent.release(&claim, (question.verb == Verb::Release).then_some(grant));
                request.ttl = claim.ttl;
                request.given_up = GIVEN_UP[usize::from(question.choice)];
                if question.is_cramped {
                    self.outcome(shown, protocol::release_without_memory(stored, &request)?)
                } else {
                    self.outcome(shown, protocol::release(stored, &request))
                }
            }
            Verb::Resolve if question.choice >= CORRECT => {
                self.outcome(shown, protocol::amend(stored, &self.amend(question, &claim)))
            }
            Verb::Resolve => self.outcome(shown, protocol::resolve(stored, &self.resolve(question, &claim))),
            Verb::None => unreachable!("no request"),
        })
    }

    /// Whose arguments are asked with: a stranger comes with those of the record.
    fn fingerprint(&self, question: &Question) -> u8 {
        match question.from {
            worker @ 0..3 => self.world.fingerprint(worker),
            _ => question.record.fingerprint % OPEN,
        }
    }

    fn claim(&self, question: &Question, intent: &Intent) -> Claim {
        let mut claim = intent.claim_from(Fence::new(question.fence.into()));
        claim.token = self.tokens[usize::from(question.from)];
        claim.lease = self.world.lease_millis();
        claim.ttl = u64::from(self.world.life) * TICK;
        claim.on_crash = question.policy;
        claim.max_attempts = (question.limit > 0).then_some(question.limit.into());
        claim
    }

    fn resolve(&self, question: &Question, claim: &Claim) -> Resolve {
        let resolution = match question.choice {
            FINISHED => Resolution::Finished(Ending::Completed, kept(PERSON)),
            RUN_AGAIN => Resolution::RunAgain,
            FORGET => Resolution::Forget,
            _ => Resolution::ForgetRunning,
        };
        let mut request = self.intents[0].resolve(Fence::new(question.fence.into()), resolution);
        request.ttl = claim.ttl;
        request
    }

    fn amend(&self, question: &Question, claim: &Claim) -> Amend {
        use Expected::{Absent, Completed, Failed, InFlight, Released, Unknown};
        let fence = Fence::new(question.fence.into());
        // In the order of `Kind`.
        let statuses = [Absent, InFlight(fence), Released(fence), Unknown(fence), Completed(fence), Failed(fence)];
        let amendment = match question.choice {
            CORRECT => Amendment::Finished(Ending::Completed, kept(PERSON)),
            BLOCK => Amendment::Unknown,
            _ => Amendment::Forget,
        };
        let mut request = self.intents[0].amend(statuses[usize::from(question.attempt)], amendment);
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
            Kind::Completed => RecordState::Completed(kept(shown.owner)),
            Kind::Failed => RecordState::Failed(kept(shown.owner)),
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
            RecordState::Completed(kept) => Rec { kind: Kind::Completed, owner: kept.payload[0], ..base },
            RecordState::Failed(kept) => Rec { kind: Kind::Failed, owner: kept.payload[0], ..base },
            other => unreachable!("a state that no world has: {other:?}"),
        }
    }
}

fn kept(of: u8) -> Kept {
    Kept { codec: Some(Codec::Json), payload: vec![of].into(), trace: None }
}

fn ticks(life: u64) -> u8 {
    if life >= UNKNOWN_TTL {
        return FOREVER;
    }
    assert_eq!(life % TICK, 0, "a life of whole ticks");
    small(life / TICK)
}

/// The grant that a worker was told of.
fn granted(question: &Question, claim: &Claim) -> Grant {
    let mut record = claim.first_record();
    record.fence = Fence::new(question.fence.into());
    record.attempt = question.attempt.into();
    if let RecordState::InFlight(claimed) = &mut record.state {
        claimed.origin = ORIGINS[usize::from(question.origin)];
    }
    Grant::of(&record).expect("a record in flight")
}
