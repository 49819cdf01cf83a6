//! Conformance scenarios for withdrawing a claim with [`Release::unused`].
//!
//! A store that fails them treats a withdrawn claim like a failed attempt, which counts toward `max_attempts` and binds
//! the key to its arguments.

use crate::protocol::{Claim, ClaimReply, CompleteReply, GivenUp, InspectReply, OnCrash, Release, RenewReply, Status};
use crate::record::{Fence, Origin};
use crate::store::Store;

use super::intent::{Intent, expect_ok, granted};
use super::stack::boxed;

/// Runs all scenarios in this module.
///
/// # Panics
///
/// Panics if a withdrawn claim leaves any trace in the record other than its owner token and fencing token.
pub async fn all(store: &impl Store) {
    boxed(|| a_first_claim_leaves_only_its_fencing_token(store)).await;
    boxed(|| earlier_attempts_keep_their_count_and_binding(store)).await;
    boxed(|| a_crash_stays_visible(store)).await;
    boxed(|| an_unknown_outcome_stays_visible(store)).await;
    boxed(|| a_late_withdrawal_does_not_count_as_an_attempt(store)).await;
    boxed(|| a_lost_claim_is_restored_over_a_withdrawn_one(store)).await;
}

/// Withdraws `claim`, delivers delayed copies of both requests, and returns the record's status and attempt count.
async fn withdraw(store: &impl Store, claim: &Claim) -> (Status, u32) {
    for ttl in [claim.ttl / 2, claim.ttl, claim.ttl] {
        expect_ok(store.release(&Release { ttl, ..Release::unused(claim) }).await);
        let reply = expect_ok(store.claim(claim).await);
        assert!(
            matches!(reply, ClaimReply::Stale | ClaimReply::Unknown { .. }),
            "a delayed copy of a withdrawn claim must get `Stale` or `Unknown`, but got {reply:?}"
        );
    }
    match expect_ok(store.inspect(&claim.identity).await) {
        InspectReply::Known(known) => (known.status, known.attempt),
        other => panic!("the record must still exist after its claim is withdrawn, but got {other:?}"),
    }
}

async fn a_first_claim_leaves_only_its_fencing_token(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Released, 0),
        "withdrawing a first claim must leave the record `Released` with no attempts"
    );
    let next = granted(store.claim(&intent.with_other_arguments().claim_from(Fence::new(1))).await);
    assert!(
        next.attempt == 1 && next.fence > grant.fence && !next.origin.follows_takeover(),
        "after a withdrawn first claim, the next must be attempt 1, not a takeover, and have a higher \
         fencing token, but got {next:?}"
    );
}

async fn earlier_attempts_keep_their_count_and_binding(store: &impl Store) {
    for given_up in [GivenUp::Released, GivenUp::Rejected] {
        let intent = Intent::new();
        // The stored attempt count is in base 64. Count up to 64, so that a withdrawal has to undo a carry into the
        // second digit.
        for attempt in 1..=64 {
            let (claim, grant) = intent.acquire(store).await;
            expect_ok(store.release(&Release { given_up, ..intent.release(&claim, Some(grant)) }).await);
            if matches!(attempt, 1 | 63 | 64) {
                let (claim, _) = intent.acquire(store).await;
                assert_eq!(
                    withdraw(store, &claim).await,
                    (Status::Released, attempt),
                    "a withdrawal after `GivenUp::{given_up:?}` must restore `Released` and the attempt count"
                );
            }
        }
        let reply = expect_ok(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(
            reply == ClaimReply::Mismatch,
            given_up == GivenUp::Released,
            "a withdrawal must not change whether earlier attempts bind the fingerprint: {given_up:?} gave {reply:?}"
        );
    }
}

async fn a_crash_stays_visible(store: &impl Store) {
    let intent = Intent::new();
    intent.acquire(store).await;
    intent.wait_for_expiry().await;
    let (claim, _) = intent.acquire(store).await;
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Crashed, 1),
        "withdrawing a takeover must leave the record `Crashed` with its earlier attempt count"
    );
    assert_eq!(
        expect_ok(store.claim(&intent.with_other_arguments().claim()).await),
        ClaimReply::Mismatch,
        "withdrawing a takeover must keep the key bound to its fingerprint"
    );
    let (claim, grant) = intent.acquire(store).await;
    assert_eq!(
        (grant.attempt, grant.origin),
        (2, Origin::Takeover),
        "after a withdrawn takeover, a claim with `OnCrash::Rerun` must take over with the same attempt number"
    );
    expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
    let (claim, _) = intent.acquire(store).await;
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Released, 2),
        "withdrawing the claim after a released takeover must restore `Released` and the attempt count"
    );
    assert_eq!(
        intent.acquire(store).await.1.origin,
        Origin::AfterTakeover,
        "a withdrawal must preserve `AfterTakeover` for the next claim"
    );
}

async fn an_unknown_outcome_stays_visible(store: &impl Store) {
    let intent = Intent::new();
    intent.release_as_unknown(store).await;
    let claim = intent.claim_on_crash(OnCrash::Recover);
    let grant = granted(store.claim(&claim).await);
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Crashed, 1),
        "withdrawing a recovering claim must leave the record `Crashed` with its earlier attempt count"
    );
    assert_eq!(
        expect_ok(store.claim(&intent.claim()).await),
        ClaimReply::Unknown { fence: grant.fence },
        "after a recovering claim is withdrawn, a claim with `OnCrash::Rerun` must get `Unknown`"
    );
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Unknown, 1),
        "a retried withdrawal must not change an unknown outcome or its attempt count"
    );
}

async fn a_late_withdrawal_does_not_count_as_an_attempt(store: &impl Store) {
    let first = Intent::new();
    let second = Intent::new();
    second.acquire(store).await;
    let (claim, _) = first.crash_as_unknown(store).await;
    assert_eq!(
        withdraw(store, &claim).await,
        (Status::Released, 0),
        "withdrawing a first claim that is recorded as unknown must leave the record `Released` with no attempts"
    );
    let (takeover, _) = second.crash_as_unknown(store).await;
    assert_eq!(
        withdraw(store, &takeover).await,
        (Status::Unknown, 1),
        "withdrawing a takeover that is recorded as unknown must keep `Unknown` and restore the attempt count"
    );
}

/// Simulates a failover after which the store has a withdrawn claim, but has lost the claim that followed it. The owner
/// of the lost claim must be able to restore it by renewing or completing.
async fn a_lost_claim_is_restored_over_a_withdrawn_one(store: &impl Store) {
    let (lost, grant) = Intent::new().acquire(store).await;
    let renewing = Intent::new();
    let completing = Intent::new();
    for intent in [&renewing, &completing] {
        let claim = intent.claim_from(Fence::new(1));
        granted(store.claim(&claim).await);
        withdraw(store, &claim).await;
    }
    let lost = Claim { identity: renewing.identity.clone(), ..lost };
    assert_eq!(
        expect_ok(store.renew(&renewing.renew(&lost, grant, true)).await),
        RenewReply::Restored,
        "a renewal with `restore` must return `Restored` if the record holds an older, withdrawn first claim"
    );
    assert_eq!(
        expect_ok(store.complete(&completing.complete(&lost, grant, "1", true)).await),
        CompleteReply::Restored,
        "a completion with `restore` must return `Restored` if the record holds an older, withdrawn first claim"
    );
}
