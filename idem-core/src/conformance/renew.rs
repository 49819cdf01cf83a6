//! Conformance scenarios for [`Store::renew`].

use crate::protocol::{ClaimReply, CompleteReply, Grant, ReleaseReply, Renew, RenewReply};
use crate::record::Origin;
use crate::store::Store;

use super::intent::{Intent, expect_ok, granted, second_attempt};
use super::lease::{pause, within_lease};
use super::stack::boxed;

/// Runs all scenarios in this module.
///
/// # Panics
///
/// Panics if the store violates the protocol.
pub async fn all(store: &impl Store) {
    within_lease(boxed(|| a_renewed_claim_outlives_its_first_lease(store))).await;
    within_lease(boxed(|| an_expired_lease_is_renewed_before_a_takeover(store))).await;
    boxed(|| a_renewal_after_a_takeover_is_lost(store)).await;
    boxed(|| only_the_latest_grant_of_an_owner_token_is_valid(store)).await;
    boxed(|| a_released_or_finished_claim_is_lost(store)).await;
    within_lease(boxed(|| a_renewal_restores_an_absent_record_only_on_request(store))).await;
    boxed(|| an_unknown_outcome_is_not_renewed(store)).await;
    within_lease(boxed(|| a_record_older_than_the_claim_counts_as_absent(store))).await;
    within_lease(boxed(|| only_a_recovering_claim_is_restored_over_an_unknown_outcome(store))).await;
}

async fn a_renewed_claim_outlives_its_first_lease(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    for _ in 0..4 {
        pause(Intent::LEASE / 2).await;
        assert_eq!(
            expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
            RenewReply::Renewed,
            "the owner's renewal must return `Renewed` while the lease is valid"
        );
    }
    let reply = expect_ok(store.claim(&intent.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { left } if left <= Intent::LEASE),
        "after a renewal, a duplicate must get `InFlight` with at most one lease remaining, but got {reply:?}"
    );
    intent.wait_for_expiry().await;
    let next = granted(store.claim(&intent.claim()).await);
    assert_eq!(
        (next.attempt, next.origin),
        (2, Origin::Takeover),
        "a renewed claim must be taken over once its lease has expired, and renewals must not count as attempts"
    );
}

async fn an_expired_lease_is_renewed_before_a_takeover(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    intent.wait_for_expiry().await;
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, false)).await),
        RenewReply::Renewed,
        "renewing an expired lease must return `Renewed` if no other claim has arrived"
    );
    let reply = expect_ok(store.claim(&intent.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { .. }),
        "a duplicate must get `InFlight` after an expired lease is renewed, but got {reply:?}"
    );
}

async fn a_renewal_after_a_takeover_is_lost(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    intent.wait_for_expiry().await;
    let (next, next_grant) = intent.acquire(store).await;
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
        RenewReply::Lost,
        "renewing a claim that was taken over must return `Lost`"
    );
    intent.wait_for_expiry().await;
    assert_eq!(
        granted(store.claim(&next).await),
        next_grant,
        "a renewal that returns `Lost` must not change the new owner's claim"
    );
    assert_eq!(
        granted(store.claim(&intent.claim()).await).origin,
        Origin::Takeover,
        "the new owner's claim must be taken over once its lease has expired, even after a late renewal"
    );
}

/// A delayed copy of the first claim is granted again with the same owner token. Requests that carry the earlier
/// fencing token must then be refused.
async fn only_the_latest_grant_of_an_owner_token_is_valid(store: &impl Store) {
    let intent = Intent::new();
    let (claim, first) = intent.acquire(store).await;
    intent.wait_for_expiry().await;
    intent.acquire(store).await;
    intent.wait_for_expiry().await;
    let again = granted(store.claim(&claim).await);
    assert_eq!(
        (again.attempt, again.origin),
        (3, Origin::Takeover),
        "a delayed copy of a superseded claim must take over an expired lease as the next attempt"
    );
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, first, true)).await),
        RenewReply::Lost,
        "a renewal with an earlier fencing token must return `Lost`, even if the owner token matches"
    );
    assert_eq!(
        expect_ok(store.complete(&intent.complete(&claim, first, "1", true)).await),
        CompleteReply::Lost,
        "a completion with an earlier fencing token must return `Lost`, even if the owner token matches"
    );
    assert_eq!(
        expect_ok(store.release(&intent.release(&claim, Some(first))).await),
        ReleaseReply::Unchanged,
        "a release with an earlier fencing token must return `Unchanged`, even if the owner token matches"
    );
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, again, true)).await),
        RenewReply::Renewed,
        "a renewal with the owner's latest fencing token must return `Renewed`"
    );
}

async fn a_released_or_finished_claim_is_lost(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
        RenewReply::Lost,
        "renewing a released claim must return `Lost`"
    );
    let (claim, grant) = intent.acquire(store).await;
    expect_ok(store.complete(&intent.complete(&claim, grant, "1", false)).await);
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
        RenewReply::Lost,
        "renewing a completed claim must return `Lost`"
    );
}

async fn a_renewal_restores_an_absent_record_only_on_request(store: &impl Store) {
    let known = Intent::new();
    let lost = Intent::new();
    let (claim, grant) = known.acquire(store).await;
    // Renewing the claim under another identity simulates a store that has lost its record.
    let mut renew = lost.renew(&claim, grant, false);
    renew.identity = lost.identity.clone();
    assert_eq!(
        expect_ok(store.renew(&renew).await),
        RenewReply::Absent,
        "a renewal without `restore` must return `Absent` for a missing record"
    );
    renew.restore = true;
    assert_eq!(
        expect_ok(store.renew(&renew).await),
        RenewReply::Restored,
        "a renewal with `restore` must return `Restored` for a missing record"
    );
    let reply = expect_ok(store.claim(&lost.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { .. }),
        "a duplicate must get `InFlight` after a renewal restores a missing record, but got {reply:?}"
    );
    renew.restore = false;
    assert_eq!(
        expect_ok(store.renew(&renew).await),
        RenewReply::Renewed,
        "renewing a restored claim must return `Renewed`"
    );
}

async fn an_unknown_outcome_is_not_renewed(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.crash_as_unknown(store).await;
    for restore in [false, true] {
        assert_eq!(
            expect_ok(store.renew(&intent.renew(&claim, grant, restore)).await),
            RenewReply::Unknown,
            "the owner's renewal with `restore: {restore}` must return `Unknown` for an unknown outcome"
        );
        let foreign = intent.renew(&intent.claim(), grant, restore);
        assert_eq!(
            expect_ok(store.renew(&foreign).await),
            RenewReply::Lost,
            "renewing an attempt with a different owner token and `restore: {restore}` must return `Lost`"
        );
    }
    let reply = expect_ok(store.claim(&intent.claim()).await);
    assert_eq!(
        reply,
        ClaimReply::Unknown { fence: grant.fence },
        "renewing an attempt must not clear its unknown outcome or change its fencing token"
    );
}

async fn a_record_older_than_the_claim_counts_as_absent(store: &impl Store) {
    let past = Intent::new();
    let (claim, grant) = past.acquire(store).await;
    let (later, later_grant) = second_attempt(store).await;
    let renew = |restore| Renew { identity: past.identity.clone(), ..past.renew(&later, later_grant, restore) };
    assert_eq!(
        expect_ok(store.renew(&renew(true)).await),
        RenewReply::Lost,
        "a renewal with `restore` must not replace another owner's claim while its lease is valid"
    );
    expect_ok(store.release(&past.release(&claim, Some(grant))).await);
    assert_eq!(
        expect_ok(store.renew(&renew(false)).await),
        RenewReply::Absent,
        "a renewal without `restore` must return `Absent` if the record holds an earlier, released attempt"
    );
    assert_eq!(
        expect_ok(store.renew(&renew(true)).await),
        RenewReply::Restored,
        "a renewal with `restore` must return `Restored` if the record holds an earlier, released attempt"
    );
    assert_eq!(
        expect_ok(store.renew(&renew(false)).await),
        RenewReply::Renewed,
        "renewing a claim that was restored over an older record must return `Renewed`"
    );
    let reply = expect_ok(store.claim(&past.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { .. }),
        "a duplicate must get `InFlight` after a claim is restored over an older record, but got {reply:?}"
    );
}

/// Simulates a failover that loses the current claim and leaves an older record with an unknown outcome. A renewal must
/// restore the claim only if it is a recovering one.
async fn only_a_recovering_claim_is_restored_over_an_unknown_outcome(store: &impl Store) {
    let past = Intent::new();
    past.crash_as_unknown(store).await;
    let (later, later_grant) = second_attempt(store).await;
    for (origin, reply) in [(Origin::Takeover, RenewReply::Absent), (Origin::Recovering, RenewReply::Restored)] {
        let renew = past.renew(&later, Grant { origin, ..later_grant }, true);
        assert_eq!(
            expect_ok(store.renew(&Renew { identity: past.identity.clone(), ..renew }).await),
            reply,
            "renewing a `{origin:?}` claim with `restore` over an older unknown outcome must return `{reply:?}`"
        );
    }
    let reply = expect_ok(store.claim(&past.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { .. }),
        "a duplicate must get `InFlight` after a recovering claim is restored, but got {reply:?}"
    );
}
