//! Act 1: a call claims its key. It gets the claim, a kept result, or an error.

mod confirm;
mod fallback;

use std::future::Future;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::task_tracker::TaskTrackerToken;

use super::attempt;
use super::locations::Location;
use super::replay::Answer;
use super::run::Run;
use super::span::CallSpan;
use crate::clock::{self, Instant, Moment};
use crate::engine::Engine;
use crate::engine::deferred::Unsent;
use crate::engine::nesting::Nesting;
use crate::engine::owned::OwnedClaim;
use crate::engine::renewer::Renewer;
use crate::error::{Error, Failure};
use crate::fingerprint::Fingerprint;
use crate::lease::Lease;
use crate::metrics;
use crate::policy::{ConfigError, OnConflict, OnOutage, Policy, millis};
use crate::protocol::{Claim, ClaimReply, GivenUp, Grant, Release, Replay};
use crate::record::{Origin, Token};
use crate::store::transaction::depth;
use crate::store::{StoreError, StoreErrorKind, Transaction};

/// Computes the fingerprint that an earlier release gave a call.
pub(crate) type FormerFingerprint = Arc<dyn Fn() -> Option<Fingerprint> + Send + Sync>;

/// A checked call that is about to claim.
pub(crate) struct Claiming {
    pub(crate) engine: Engine,
    pub(crate) policy: Policy,
    /// The request, except for the token and the fence, which are new for each try.
    pub(crate) claim: Claim,
    pub(crate) former: Option<FormerFingerprint>,
    /// Where the record may have been before a migration.
    old: Box<[Location]>,
    /// Whether `engine` and `claim` point at one of those locations.
    is_relocated: bool,
    pub(crate) nesting: Nesting,
    pub(crate) span: CallSpan,
    pub(crate) renewer: Renewer,
    pub(crate) running: TaskTrackerToken,
}

/// The result of a claim that was not refused.
enum Won {
    Claim(Claim, Grant, Lease),
    Replay {
        replay: Replay,
        is_confirmed: bool,
    },
    /// There is no key, or no store, and the policy lets the body run without a claim.
    Unprotected,
}

impl Won {
    /// The result of a claim that was not won.
    fn without_claim(reply: ClaimReply, lease: u64) -> Result<Self, Failure> {
        Err(match reply {
            ClaimReply::Replay(known) => return Ok(Self::Replay { replay: known, is_confirmed: true }),
            ClaimReply::InFlight { left } => in_flight(left, lease),
            ClaimReply::Mismatch => Failure::Mismatch,
            ClaimReply::Unknown { fence } => Failure::UnknownOutcome { fence },
            ClaimReply::Exhausted => Failure::Exhausted,
            ClaimReply::Corrupt(corrupt) => Failure::Corrupt(corrupt),
            ClaimReply::Acquired(_) | ClaimReply::Stale => Failure::TooLate,
        })
    }
}

/// A waiting call asks again after pauses that double: two round trips each, and on average fewer than 20 a second.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

impl Claiming {
    /// A call that begins now, unless the engine is closed.
    pub(crate) fn begin(
        engine: Engine,
        policy: Policy,
        claim: Claim,
        former: Option<FormerFingerprint>,
        old: Box<[Location]>,
        has_key: bool,
    ) -> Result<Self, Error> {
        let identity = has_key.then(|| claim.identity.clone());
        let span = CallSpan::begin(&engine, claim.identity.shared_name(), identity);
        let nesting = Nesting::new(&engine, attempt::enclosing());
        match engine.enter(nesting.is_step) {
            Some(running) => {
                let (renewer, is_relocated) = (engine.renewer(), false);
                Ok(Self { engine, policy, claim, former, old, is_relocated, nesting, span, renewer, running })
            }
            None => Err(span.refuse(Failure::ShutDown)),
        }
    }

    /// Claims. The body may run under what it returns.
    #[expect(clippy::manual_async_fn, reason = "the future of an async function would hold the call twice")]
    pub(crate) fn claim(mut self) -> impl Future<Output = Result<Box<Run>, Answer>> + Send {
        async move {
            let mut won = if self.old.is_empty() {
                self.span.inside(pin!(self.win())).await
            } else {
                Box::pin(self.win_with_fallback()).await
            };
            if self.policy.confirms_writes()
                && let Ok(unconfirmed) = &mut won
                && let Err(failure) = Box::pin(self.confirm(unconfirmed)).await
            {
                won = Err(failure);
            }
            self.own(won).map(Run::renewed)
        }
    }

    /// Claims in `tx`. The claim holds until that ends, so there is no lease to renew.
    pub(crate) async fn claim_in<Via, X: Transaction<Via> + ?Sized>(mut self, tx: &mut X) -> Result<Box<Run>, Answer> {
        // A transaction that waits holds up others, and one that is rolled back leaves no attempt to count.
        if self.policy.on_conflict != OnConflict::Refuse || self.policy.max_attempts.is_some() {
            return self.own(Err(Failure::Policy(ConfigError::Transaction)));
        }
        if self.policy.confirms_writes() {
            return self.own(Err(Failure::Policy(ConfigError::UnsupportedDurability)));
        }
        if !self.span.has_identity() {
            return self.own(Ok(Won::Unprotected));
        }
        let mut is_takeover = false;
        if !self.old.is_empty() {
            match Box::pin(self.fallback_in(tx)).await {
                Ok(ControlFlow::Continue(follows_crash)) => is_takeover = follows_crash,
                Ok(ControlFlow::Break(won)) => return self.own(Ok(won)),
                Err(failure) => return self.own(Err(failure)),
            }
        }
        let won = match self.span.inside(pin!(tx.enter_call(&self.claim, depth()))).await {
            Ok(ClaimReply::Acquired(mut grant)) => {
                if is_takeover {
                    grant.origin = Origin::Takeover;
                }
                self.claimed(&grant);
                Ok(Won::Claim(self.claim.clone(), grant, Lease::since(Moment::now(), millis(Policy::MAX_DURATION))))
            }
            Ok(reply) => Won::without_claim(reply, self.claim.lease),
            Err(error) => Err(Failure::CannotCommit(error)),
        };
        self.own(won)
    }

    #[expect(clippy::result_large_err, reason = "it is moved once, and the large variant is the usual one")]
    fn own(self, won: Result<Won, Failure>) -> Result<Box<Run>, Answer> {
        let (claim, grant, lease) = match won {
            Ok(Won::Claim(claim, grant, lease)) => (claim, grant, lease),
            Ok(Won::Replay { replay, is_confirmed }) => {
                return Err(Answer::replay(self.engine, self.span, replay, is_confirmed, &self.policy));
            }
            Ok(Won::Unprotected) => {
                let grant = Grant { fence: clock::proposed_fence(), attempt: 0, origin: Origin::Fresh };
                (self.claim, grant, Lease::since(Moment::known(Instant::now()), 0))
            }
            Err(failure) => return Err(Answer::Refused(self.span.refuse(failure))),
        };
        let (instruments, span) = (Arc::clone(self.span.instruments()), self.span.span().id());
        let (is_ending, nesting) = (false.into(), self.nesting);
        let owned = OwnedClaim { claim, grant, policy: self.policy, lease, instruments, span, is_ending, nesting };
        Ok(Box::new(Run::new(self.engine, owned, self.span, self.renewer, self.running)))
    }

    /// Claims, and waits for another call's end if the policy says so.
    async fn win(&self) -> Result<Won, Failure> {
        if !self.span.has_identity() {
            return Ok(Won::Unprotected);
        }
        let began = Instant::now();
        let (mut sent, mut pause) = (began, FIRST_PAUSE);
        let won = loop {
            let rest = match (self.try_once(sent).await, self.policy.on_conflict) {
                (Err(Failure::InFlight { retry_after }), OnConflict::Wait(limit)) if began.elapsed() < limit => {
                    // Many may wait for one call. They ask apart from each other, and soon after its lease is over.
                    let jitter = rand::random_range(0.5..1.0);
                    let left = limit.saturating_sub(began.elapsed());
                    pause.mul_f64(jitter).min(retry_after + FIRST_PAUSE.mul_f64(jitter)).min(left)
                }
                (won, _) => break won,
            };
            tokio::time::sleep(rest).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            if !self.engine.admits(self.nesting.is_step) {
                break Err(Failure::ShutDown);
            }
            sent = Instant::now();
        };
        let instruments = self.span.instruments();
        if pause > FIRST_PAUSE {
            instruments.record(metrics::WAIT_SECONDS, began.elapsed().as_secs_f64());
        }
        match won {
            // If an old location fails, the current one can still protect the call.
            Err(failure) if self.tolerates(&failure) && !self.is_relocated => {
                instruments.add_one(metrics::UNPROTECTED);
                tracing::warn!(
                    operation = self.claim.identity.name(),
                    "the store is unavailable, so the body runs unprotected"
                );
                Ok(Won::Unprotected)
            }
            won => won,
        }
    }

    /// Returns whether `failure` is an outage that the policy lets the call ignore. A misconfigured store is not an outage.
    fn tolerates(&self, failure: &Failure) -> bool {
        match failure {
            Failure::Store(StoreError::Config(_)) => false,
            Failure::Store(_) | Failure::TooLate => self.policy.on_outage == OnOutage::RunUnprotected,
            _ => false,
        }
    }

    /// Claims at `sent`, which is now, and once more if the answer comes too late to begin a body under that lease.
    async fn try_once(&self, mut sent: Instant) -> Result<Won, Failure> {
        for _ in 0..2 {
            let proposed = if self.is_relocated { fallback::CONTINUE } else { clock::proposed_fence() };
            let mut claim = Claim { token: Token::random(), proposed, ..self.claim.clone() };
            // Noted before the request: the host may be suspended until the answer arrives.
            let began = Moment::known(sent);
            let reply = match self.send(&claim, sent).await? {
                ClaimReply::Mismatch if self.former.is_some() => Box::pin(self.send_former(&mut claim)).await?,
                reply => reply,
            };
            match reply {
                ClaimReply::Acquired(grant) => {
                    let lease = Lease::since(began, claim.lease);
                    if lease.is_worth_starting() {
                        self.claimed(&grant);
                        return Ok(Won::Claim(claim, grant, lease));
                    }
                }
                ClaimReply::Stale => {
                    sent = Instant::now();
                    continue;
                }
                reply => return Won::without_claim(reply, claim.lease),
            }
            // Given up before the next one is sent, which would meet this one in flight.
            Box::pin(self.give_up(&claim, Release::unused(&claim))).await?;
            sent = Instant::now();
        }
        Err(Failure::TooLate)
    }

    async fn send(&self, claim: &Claim, sent: Instant) -> Result<ClaimReply, Failure> {
        let mut unanswered = Unanswered { call: self, claim, may_have_won: true };
        let (max_result, instruments) = (self.policy.max_result, self.span.instruments());
        let answer = self.engine.store().claim(claim, sent, max_result, instruments).await;
        unanswered.may_have_won = match &answer {
            Err(error) => error.kind() == StoreErrorKind::Ambiguous,
            // It may be this very claim, unanswered and then met by another call, whose outcome is called unknown.
            Ok(ClaimReply::Unknown { fence }) => *fence >= claim.proposed,
            Ok(_) => false,
        };
        answer.map_err(Failure::Store)
    }

    /// Repeats a mismatched claim with the fingerprint of an earlier release.
    async fn send_former(&self, claim: &mut Claim) -> Result<ClaimReply, Failure> {
        let Some(former) = self.former.as_ref().and_then(|former| former()) else { return Ok(ClaimReply::Mismatch) };
        (claim.fingerprint, claim.token) = (former, Token::random());
        match self.send(claim, Instant::now()).await? {
            // The key became free between the two claims. Unbind it, so that the next try binds the current fingerprint.
            ClaimReply::Acquired(grant) if grant.origin.binds_key(grant.attempt) => {
                let mut unanswered = Unanswered { call: self, claim, may_have_won: true };
                let unbind =
                    Release { fence: Some(grant.fence), given_up: GivenUp::Rejected, ..Release::unused(claim) };
                let reply = self.engine.store().release(&unbind, Instant::now(), self.span.instruments()).await;
                unanswered.may_have_won = reply.is_err();
                reply.map(|_| ClaimReply::Stale).map_err(Failure::Store)
            }
            reply => Ok(reply),
        }
    }

    async fn give_up(&self, claim: &Claim, release: Release) -> Result<(), Failure> {
        let mut unanswered = Unanswered { call: self, claim, may_have_won: true };
        let answer = self.engine.store().release(&release, Instant::now(), self.span.instruments()).await;
        unanswered.may_have_won = answer.is_err();
        answer.map(drop).map_err(Failure::Store)
    }

    fn claimed(&self, grant: &Grant) {
        self.span.claimed(grant);
        let what = match grant.origin {
            Origin::Takeover => "took over from a crashed attempt, whose side effect may have happened",
            Origin::Recovering => "the outcome of an earlier attempt is unknown; running `recover` first",
            Origin::Fresh | Origin::AfterRejection | Origin::AfterTakeover => return,
        };
        self.span.instruments().add_one(metrics::TAKEOVERS);
        let (operation, fence) = (self.claim.identity.name(), grant.fence.get());
        tracing::warn!(operation, attempt = grant.attempt, fence, "{what}");
    }
}

/// A conflict with an owner that has `left` of its lease. Owners renew after each third, so one that has much left is alive.
fn in_flight(left: Duration, lease: u64) -> Failure {
    let is_renewed = left >= Duration::from_millis(lease) * 3 / 5;
    Failure::InFlight { retry_after: if is_renewed { left.min(Duration::from_secs(1)) } else { left } }
}

/// A claim without an answer, or with one that came too late. If it is dropped so, also because the caller is gone, it is
/// released: nothing ran under it.
struct Unanswered<'a> {
    call: &'a Claiming,
    claim: &'a Claim,
    may_have_won: bool,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.may_have_won {
            let Claiming { engine, span, renewer, running, .. } = self.call;
            let until = Instant::now() + Duration::from_millis(self.claim.lease);
            let unsent = Unsent::Retract(Release::unused(self.claim), Arc::clone(span.instruments()));
            engine.send_later(unsent, until, renewer, (None, running.clone()));
        }
    }
}
