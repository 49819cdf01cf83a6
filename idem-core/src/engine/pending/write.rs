//! The three writes that end a claim, and how each is sent and confirmed.

use std::sync::Arc;
use std::time::Duration;

use super::state::{Kind, Reply, State};
use crate::clock::{Instant, Moment};
use crate::durability::Durability;
use crate::engine::Engine;
use crate::engine::admission::Priority;
use crate::engine::confirm::Unconfirmed;
use crate::engine::owned::OwnedClaim;
use crate::engine::request::{Admitted, Request};
use crate::error::Failure;
use crate::identity::Identity;
use crate::protocol::{Claim, Complete, CompleteReply, GivenUp, Grant, Release, ReleaseReply, RenewReply, Written};
use crate::record::{Ending, Kept, Record};
use crate::store::StoreError;
use crate::store::client::{Client, transfer_time};
use crate::timing;

/// How many times the timeout for storing a result may double. It doubles after each timeout, to allow for a slow link.
const MAX_DOUBLINGS: u8 = 4;
/// For a result below this size, the timeout doubles only once. Longer timeouts would delay recovery from an outage.
const SMALL_RESULT: usize = 16 << 10;
/// The size from which a result is sent with `Priority::Large`, because a store may send smaller requests ahead of it.
/// The Redis store does so from 1 KiB, which includes the key and the record's header.
const LARGE_RESULT: usize = 512;

#[derive(Clone)]
pub(crate) enum Write {
    /// Withdraws a claim under which no side effect has happened.
    Withdraw { request: Release, lease: u64, is_claim_confirmed: bool },
    /// Releases the claim after an error, or records its outcome as unknown.
    Release { claim: Arc<OwnedClaim>, given_up: GivenUp },
    /// Stores a result or a final error.
    Complete { claim: Arc<OwnedClaim>, ending: Ending, kept: Kept, is_retry: bool },
}

impl Write {
    pub(super) fn withdrawal(claim: &Claim, level: Durability) -> Self {
        let is_claim_confirmed = level != Durability::Acknowledged;
        Self::Withdraw { request: Release::unused(claim), lease: claim.lease, is_claim_confirmed }
    }

    /// Returns the claim whose outcome this write records, or `None` for a withdrawal.
    pub(super) fn owner(&self) -> Option<&OwnedClaim> {
        match self {
            Self::Withdraw { .. } => None,
            Self::Release { claim, .. } | Self::Complete { claim, .. } => Some(claim),
        }
    }

    pub(super) fn identity(&self) -> &Identity {
        match self {
            Self::Withdraw { request, .. } => &request.identity,
            Self::Release { claim, .. } | Self::Complete { claim, .. } => &claim.request.identity,
        }
    }

    pub(super) fn priority(&self, tries: u8) -> Priority {
        match (self.bytes(), tries) {
            (LARGE_RESULT.., _) => Priority::Large,
            // A withdrawal has retry priority from the start, because it usually follows a claim that got no reply.
            (_, 0) if self.owner().is_some() => Priority::Owner,
            _ => Priority::Retry,
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Withdraw { .. } => Kind::Withdrawal,
            Self::Release { given_up: GivenUp::Unknown, .. } => Kind::Unknown,
            Self::Release { .. } => Kind::Release,
            Self::Complete { .. } => Kind::Result,
        }
    }

    pub(super) fn prevents_rerun(&self) -> bool {
        matches!(self.kind(), Kind::Result | Kind::Unknown)
    }

    pub(super) fn is_unknown_outcome(&self) -> bool {
        self.kind() == Kind::Unknown
    }

    /// Returns the `op` label for this write's metrics.
    pub(super) fn op(&self) -> &'static str {
        if self.kind() == Kind::Result { "complete" } else { "release" }
    }

    pub(super) fn bytes(&self) -> usize {
        if let Self::Complete { kept, .. } = self { kept.payload.len() } else { 0 }
    }

    pub(super) fn first_state(&self) -> State {
        let now = Instant::now();
        match self {
            Self::Withdraw { request, lease, is_claim_confirmed } => {
                let ttl = Duration::from_millis(request.ttl.max(*lease));
                State::new(self.kind(), *is_claim_confirmed, now, now + Duration::from_millis(*lease), ttl)
            }
            Self::Release { claim, .. } | Self::Complete { claim, .. } => {
                let needs_confirmation = claim.policy.get_result_durability() != Durability::Acknowledged;
                let ttl = Duration::from_millis(claim.request.ttl);
                State::new(self.kind(), needs_confirmation, now, claim.lease.deadline(), ttl)
            }
        }
    }

    /// Updates `state` with the renewals that have succeeded since the last try.
    pub(super) fn refresh(&self, mut state: State) -> State {
        if let (Some(claim), false) = (self.owner(), state.has_reply) {
            // The deadline is capped, because a result must not be resent after its retention has elapsed.
            state.lease_deadline = claim.lease.deadline().min(state.began + claim.policy.get_retention());
        }
        state
    }

    pub(super) fn on_tried(&mut self) {
        if let Self::Complete { is_retry, .. } = self {
            *is_retry = true;
        }
    }

    /// Returns the timeout of the next try.
    pub(super) fn limit(&self, client: &Client, timeouts: u8) -> Duration {
        let Self::Complete { claim, kept, .. } = self else { return client.timeout() };
        // Keep this timeout at least as long as a claim's first timeout. Registering a timer that expires before all
        // existing ones wakes tokio's timer driver, which would cost one wakeup per call.
        let first = timing::first_try(client.timeout()) + transfer_time(kept.payload.len());
        if timeouts == 0 {
            return first;
        }
        // A longer try uses at most half of the remaining lease, so that there is time to retry if its connection is
        // dead.
        let doublings = timeouts.min(if kept.payload.len() < SMALL_RESULT { 1 } else { MAX_DOUBLINGS });
        let lease_left = claim.lease.remaining();
        let longest = first * (1 << doublings);
        if lease_left.is_zero() { longest } else { (lease_left / 2).clamp(first, longest) }
    }

    /// Waits for the outcome to reach its durability level. With `reports`, a failure is counted and logged.
    pub(super) async fn confirm(&self, engine: &Engine, reports: bool) -> Reply {
        let Some(claim) = self.owner() else { return Reply::Unsupported };
        let written = match self.kind() {
            Kind::Result => Written::Result,
            Kind::Unknown => Written::Unknown,
            Kind::Release | Kind::Withdrawal => Written::Released,
        };
        let write = (&claim.request.identity, claim.grant.fence, written);
        let level = claim.policy.get_result_durability();
        let confirmed = if reports {
            engine.confirm(self.op(), write, level, &claim.instruments).await
        } else {
            engine.confirm_quietly(write, level, &claim.instruments).await
        };
        match confirmed {
            Ok(true) => Reply::Durable,
            Ok(false) => Reply::Exempt,
            Err(Failure::NotDurable(cause)) => match cause.downcast_ref() {
                Some(Unconfirmed::NotYet(_)) => Reply::NotYet,
                Some(Unconfirmed::Changed) => Reply::Changed,
                None => Reply::Failed,
            },
            Err(_) => Reply::Unsupported,
        }
    }
}

impl Request for Write {
    type Reply = Reply;

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<Reply, StoreError> {
        match self {
            Self::Withdraw { request, .. } if request.given_up == GivenUp::Unknown => {
                Box::pin(withdraw_listed_step(&via, request, limit)).await
            }
            Self::Withdraw { request, .. } => release(&via, request, limit).await,
            Self::Release { claim, given_up } => Box::pin(release_or_restore(via, claim, *given_up, limit)).await,
            Self::Complete { claim, ending, kept, is_retry } => {
                let sent = Instant::now();
                let lease_left = claim.lease.deadline().saturating_duration_since(sent);
                // A lost record may be restored only during the lease, so a request with `restore` must not arrive
                // after the lease expires.
                let (restore, limit) =
                    if lease_left.is_zero() { (false, limit) } else { (true, limit.min(lease_left)) };
                let request = Complete { restore, is_retry: *is_retry, ..claim.complete(*ending, kept.clone()) };
                Ok(match via.reply("complete", sent, limit, via.store().complete(&request)).await? {
                    CompleteReply::Completed | CompleteReply::Already => Reply::Accepted,
                    CompleteReply::Restored => {
                        claim.note_lost_record();
                        Reply::Accepted
                    }
                    CompleteReply::Lost => Reply::Superseded,
                    CompleteReply::Absent | CompleteReply::Corrupt(_) => Reply::Refused,
                })
            }
        }
    }
}

async fn release(via: &Admitted<'_>, request: &Release, limit: Duration) -> Result<Reply, StoreError> {
    Ok(match via.reply("release", Instant::now(), limit, via.store().release(request)).await? {
        ReleaseReply::Released | ReleaseReply::Unknown => Reply::Accepted,
        ReleaseReply::Unchanged | ReleaseReply::Corrupt(_) => Reply::Refused,
    })
}

/// Withdraws the claim of a step that has finished before, whose reply may never have arrived. `request` blocks the key,
/// which is right only if the claim found no record. Otherwise, an operator may have freed the step.
async fn withdraw_listed_step(via: &Admitted<'_>, request: &Release, limit: Duration) -> Result<Reply, StoreError> {
    let reading = via.reply("inspect", Instant::now(), limit, via.store().read(&request.identity)).await?;
    let found_record = reading.record.is_some_and(|Record { fence, attempt, state, .. }| {
        let owner = state.owner().filter(|owner| owner.token == request.token);
        owner.is_some_and(|owner| !Grant { fence, attempt, origin: owner.origin }.is_first())
    });
    let ordinary = Release { fence: None, given_up: GivenUp::Released, ..request.clone() };
    release(via, if found_record { &ordinary } else { request }, limit).await
}

/// Releases `claim`. If the store has lost the record of an unknown outcome, a renewal restores it first.
async fn release_or_restore(
    via: Admitted<'_>,
    claim: &OwnedClaim,
    given_up: GivenUp,
    limit: Duration,
) -> Result<Reply, StoreError> {
    let request = claim.release(given_up);
    let reply = release(&via, &request, limit).await?;
    if reply == Reply::Accepted || given_up != GivenUp::Unknown {
        return Ok(reply);
    }
    match claim.renew(via.client(), Moment::now(), limit, true).await {
        // `Renewed` means that the background renewer has already restored the record.
        Some(RenewReply::Restored | RenewReply::Renewed) => release(&via, &request, limit).await,
        Some(_) => Ok(reply),
        None => Err(StoreError::Unavailable("the record is missing, and the request to restore it failed".into())),
    }
}
