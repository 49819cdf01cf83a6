//! Conformance scenarios for [`Store::release`].

use crate::protocol::{ClaimReply, GivenUp, OnCrash, Release, ReleaseReply};
use crate::record::Origin;
use crate::store::Store;

use super::intent::{Intent, expect_ok, granted, replayed};
use super::lease::within_lease;
use super::stack::boxed;

/// Runs all scenarios in this module.
///
/// # Panics
///
/// Panics if the store violates the protocol.
pub async fn all(store: &impl Store) {
    boxed(|| a_claim_whose_reply_was_lost_is_released_by_its_token(store)).await;
    within_lease(boxed(|| another_owners_claim_is_not_released(store))).await;
    boxed(|| a_released_finished_or_absent_record_is_unchanged(store)).await;
    boxed(|| attempts_are_counted_across_releases(store)).await;
    boxed(|| an_unknown_outcome_is_recorded(store)).await;
    boxed(|| a_withdrawal_never_records_an_unknown_outcome(store)).await;
    boxed(|| a_late_owner_releases_an_unknown_outcome(store)).await;
    boxed(|| a_rejection_allows_different_arguments(store)).await;
    boxed(|| a_rejection_after_a_takeover_keeps_the_key_bound(store)).await;
    boxed(|| only_rejections_leave_a_key_unbound(store)).await;
}

async fn a_claim_whose_reply_was_lost_is_released_by_its_token(store: &impl Store) {
    let intent = Intent::new();
    let (claim, _) = intent.acquire(store).await;
    assert_eq!(
        expect_ok(store.release(&intent.release(&claim, None)).await),
        ReleaseReply::Released,
        "a release with the owner token but no fencing token must return `Released` for an in-flight claim"
    );
    granted(store.claim(&intent.claim()).await);
}

async fn another_owners_claim_is_not_released(store: &impl Store) {
    let intent = Intent::new();
    let (_, grant) = intent.acquire(store).await;
    for fence in [Some(grant), None] {
        let foreign = intent.release(&intent.claim(), fence);
        assert_eq!(
            expect_ok(store.release(&foreign).await),
            ReleaseReply::Unchanged,
            "a release with a different owner token and grant {fence:?} must return `Unchanged`"
        );
    }
    let reply = expect_ok(store.claim(&intent.claim()).await);
    assert!(
        matches!(reply, ClaimReply::InFlight { .. }),
        "a release with a different owner token must leave the claim in flight, but got {reply:?}"
    );
}

async fn a_released_finished_or_absent_record_is_unchanged(store: &impl Store) {
    let intent = Intent::new();
    let absent = intent.release(&intent.claim(), None);
    assert_eq!(
        expect_ok(store.release(&absent).await),
        ReleaseReply::Unchanged,
        "releasing a missing record must return `Unchanged`"
    );
    let (claim, grant) = intent.acquire(store).await;
    let release = intent.release(&claim, Some(grant));
    assert_eq!(
        expect_ok(store.release(&release).await),
        ReleaseReply::Released,
        "the owner's release must return `Released`"
    );
    assert_eq!(
        expect_ok(store.release(&release).await),
        ReleaseReply::Unchanged,
        "releasing a record that is already released must return `Unchanged`"
    );
    let (claim, grant) = intent.acquire(store).await;
    expect_ok(store.complete(&intent.complete(&claim, grant, "1", false)).await);
    assert_eq!(
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await),
        ReleaseReply::Unchanged,
        "releasing a finished record must return `Unchanged`"
    );
    replayed(store.claim(&intent.claim()).await);
}

async fn attempts_are_counted_across_releases(store: &impl Store) {
    let intent = Intent::new();
    for attempt in 1..=70 {
        let (claim, grant) = intent.acquire(store).await;
        assert_eq!(grant.attempt, attempt, "attempts must be numbered consecutively from 1 across releases");
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
    }
}

async fn an_unknown_outcome_is_recorded(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.release_as_unknown(store).await;
    let again = Release { given_up: GivenUp::Unknown, ..intent.release(&claim, Some(grant)) };
    assert_eq!(
        expect_ok(store.release(&again).await),
        ReleaseReply::Unknown,
        "a retried release with `GivenUp::Unknown` must return `Unknown` again"
    );
    for on_crash in [OnCrash::Rerun, OnCrash::Refuse] {
        let reply = expect_ok(store.claim(&intent.claim_on_crash(on_crash)).await);
        assert_eq!(
            reply,
            ClaimReply::Unknown { fence: grant.fence },
            "an unknown outcome must block a claim with `OnCrash::{on_crash:?}`"
        );
    }
}

async fn a_withdrawal_never_records_an_unknown_outcome(store: &impl Store) {
    let intent = Intent::new();
    let (claim, _) = intent.acquire(store).await;
    let release = Release { given_up: GivenUp::Unknown, ..intent.release(&claim, None) };
    assert_eq!(
        expect_ok(store.release(&release).await),
        ReleaseReply::Released,
        "a release without a fencing token must ignore `GivenUp::Unknown` and return `Released`"
    );
    assert!(
        !granted(store.claim(&intent.claim()).await).origin.follows_takeover(),
        "the claim after a withdrawn first claim must not report a takeover"
    );
}

async fn a_late_owner_releases_an_unknown_outcome(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.crash_as_unknown(store).await;
    let foreign = intent.release(&intent.claim(), Some(grant));
    assert_eq!(
        expect_ok(store.release(&foreign).await),
        ReleaseReply::Unchanged,
        "releasing an unknown outcome with a different owner token must return `Unchanged`"
    );
    assert_eq!(
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await),
        ReleaseReply::Released,
        "the owner's late release must return `Released`, even after its outcome is recorded as unknown"
    );
    let next = granted(store.claim(&intent.claim()).await);
    assert_eq!(
        (next.attempt, next.origin),
        (2, Origin::Fresh),
        "the owner's late release must clear the unknown outcome and keep the attempt count"
    );
}

async fn a_rejection_allows_different_arguments(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    let release = Release { given_up: GivenUp::Rejected, ..intent.release(&claim, Some(grant)) };
    assert_eq!(
        expect_ok(store.release(&release).await),
        ReleaseReply::Released,
        "the owner's release with `GivenUp::Rejected` must return `Released`"
    );
    assert_eq!(
        expect_ok(store.claim(&claim).await),
        ClaimReply::Stale,
        "a delayed copy of a claim that was released with `GivenUp::Rejected` must get `Stale`"
    );
    let corrected = intent.with_other_arguments();
    let (claim, grant) = corrected.acquire(store).await;
    assert_eq!(
        (grant.attempt, grant.origin),
        (2, Origin::AfterRejection),
        "a claim after a rejected first attempt must be attempt 2 with `AfterRejection`"
    );
    assert_eq!(
        expect_ok(store.claim(&intent.claim()).await),
        ClaimReply::Mismatch,
        "a claim after a rejection must bind the key to its own fingerprint"
    );
    expect_ok(store.release(&corrected.release(&claim, Some(grant))).await);
    assert_eq!(
        expect_ok(store.claim(&intent.claim()).await),
        ClaimReply::Mismatch,
        "a release with `GivenUp::Released` must keep the key bound to its fingerprint"
    );
}

/// The crashed attempt may have had its side effect, so the key must stay bound to its arguments.
async fn a_rejection_after_a_takeover_keeps_the_key_bound(store: &impl Store) {
    let intent = Intent::new();
    intent.acquire(store).await;
    intent.wait_for_expiry().await;
    let (claim, grant) = intent.acquire(store).await;
    let release = Release { given_up: GivenUp::Rejected, ..intent.release(&claim, Some(grant)) };
    assert_eq!(
        expect_ok(store.release(&release).await),
        ReleaseReply::Released,
        "releasing a takeover with `GivenUp::Rejected` must return `Released`"
    );
    let reply = expect_ok(store.claim(&intent.with_other_arguments().claim()).await);
    assert_eq!(reply, ClaimReply::Mismatch, "a rejection after a takeover must keep the key bound to its fingerprint");
    assert_eq!(
        granted(store.claim(&intent.claim()).await).origin,
        Origin::AfterTakeover,
        "the claim after a takeover that was released with `GivenUp::Rejected` must report `AfterTakeover`"
    );
}

/// A failed attempt may have had its side effect, so no later rejection erases its fingerprint.
async fn only_rejections_leave_a_key_unbound(store: &impl Store) {
    use GivenUp::{Rejected, Released};
    for history in [[Released, Rejected, Rejected], [Rejected, Released, Rejected], [Rejected; 3]] {
        let intent = Intent::new();
        for given_up in history {
            let (claim, grant) = intent.acquire(store).await;
            expect_ok(store.release(&Release { given_up, ..intent.release(&claim, Some(grant)) }).await);
        }
        let reply = expect_ok(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(
            reply == ClaimReply::Mismatch,
            history.contains(&Released),
            "a key must accept a new fingerprint if and only if all attempts were rejected: {history:?} gave {reply:?}"
        );
    }
}
