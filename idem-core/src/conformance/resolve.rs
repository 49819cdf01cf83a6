//! Conformance scenarios for [`Store::resolve`].

use bytes::Bytes;

use crate::codec::Codec;
use crate::protocol::{Claim, ClaimReply, CompleteReply, ReleaseReply, RenewReply, Resolution, ResolveReply};
use crate::record::{Ending, Fence, Kept, Origin};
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
    boxed(|| an_unknown_outcome_is_resolved_with_a_result(store)).await;
    boxed(|| freeing_an_unknown_outcome_lets_the_next_call_run(store)).await;
    boxed(|| a_crashed_attempt_is_resolved_like_an_unknown_outcome(store)).await;
    boxed(|| only_an_identical_resolution_can_be_repeated(store)).await;
    within_lease(boxed(|| only_forget_running_frees_a_running_attempt(store))).await;
    boxed(|| a_resolution_requires_the_current_fencing_token(store)).await;
    boxed(|| a_finished_record_changes_only_if_it_is_forgotten(store)).await;
    boxed(|| freeing_an_exhausted_key_resets_its_attempt_count(store)).await;
    boxed(|| a_late_owner_cannot_change_a_resolution(store)).await;
}

fn finished(ending: Ending, payload: &'static str) -> Resolution {
    let payload = Bytes::from_static(payload.as_bytes());
    Resolution::Finished(ending, Kept { codec: Some(Codec::Json), payload, trace: None })
}

async fn resolve(store: &impl Store, intent: &Intent, fence: Fence, resolution: &Resolution) -> ResolveReply {
    expect_ok(store.resolve(&intent.resolve(fence, resolution.clone())).await)
}

async fn an_unknown_outcome_is_resolved_with_a_result(store: &impl Store) {
    for ending in [Ending::Completed, Ending::Failed] {
        let intent = Intent::new();
        let (_, grant) = intent.release_as_unknown(store).await;
        assert_eq!(
            resolve(store, &intent, grant.fence, &finished(ending, "found")).await,
            ResolveReply::Resolved,
            "resolving an unknown outcome with `Ending::{ending:?}` must return `Resolved`"
        );
        let stored = replayed(store.claim(&intent.claim()).await);
        assert_eq!(
            (stored.ending, &stored.kept.payload[..]),
            (ending, &b"found"[..]),
            "a result that `resolve` stores must be replayed with the same ending and payload"
        );
        assert_eq!(
            (stored.fence, stored.attempt),
            (grant.fence, grant.attempt),
            "resolving an attempt with a result must keep its fencing token and number"
        );
        let reply = expect_ok(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(reply, ClaimReply::Mismatch, "resolving an unknown outcome must keep the key's fingerprint");
    }
}

async fn freeing_an_unknown_outcome_lets_the_next_call_run(store: &impl Store) {
    for resolution in [Resolution::RunAgain, Resolution::Forget, Resolution::ForgetRunning] {
        let intent = Intent::new();
        let (claim, grant) = intent.release_as_unknown(store).await;
        assert_eq!(
            resolve(store, &intent, grant.fence, &resolution).await,
            ResolveReply::Resolved,
            "resolving an unknown outcome with `{resolution:?}` must return `Resolved`"
        );
        let late = intent.complete(&claim, grant, "late", true);
        assert_eq!(
            expect_ok(store.complete(&late).await),
            CompleteReply::Lost,
            "the previous owner's completion must return `Lost` after `resolve` frees the key"
        );
        let reply = expect_ok(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(reply, ClaimReply::Mismatch, "resolving an unknown outcome must keep the key's fingerprint");
        assert_next_claim_is_first(&intent, store, grant.fence).await;
    }
}

async fn a_crashed_attempt_is_resolved_like_an_unknown_outcome(store: &impl Store) {
    let completed = Intent::new();
    let freed = Intent::new();
    let (_, completed_grant) = completed.acquire(store).await;
    let (_, freed_grant) = freed.acquire(store).await;
    completed.wait_for_expiry().await;
    let result = finished(Ending::Completed, "found");
    assert_eq!(
        resolve(store, &completed, completed_grant.fence, &result).await,
        ResolveReply::Resolved,
        "resolving a crashed attempt with a result must return `Resolved`"
    );
    assert_eq!(
        replayed(store.claim(&completed.claim()).await).kept.payload,
        "found",
        "a result that `resolve` stores for a crashed attempt must be replayed"
    );
    assert_eq!(
        resolve(store, &freed, freed_grant.fence, &Resolution::Forget).await,
        ResolveReply::Resolved,
        "resolving a crashed attempt with `Forget` must return `Resolved`"
    );
    assert_next_claim_is_first(&freed, store, freed_grant.fence).await;
}

async fn only_an_identical_resolution_can_be_repeated(store: &impl Store) {
    let resolutions = [
        finished(Ending::Completed, "1"),
        finished(Ending::Completed, "2"),
        finished(Ending::Failed, "1"),
        Resolution::RunAgain,
    ];
    for first in &resolutions {
        let intent = Intent::new();
        let (_, grant) = intent.release_as_unknown(store).await;
        resolve(store, &intent, grant.fence, first).await;
        for second in &resolutions {
            let expected = if first == second { ResolveReply::Resolved } else { ResolveReply::Changed };
            assert_eq!(
                resolve(store, &intent, grant.fence, second).await,
                expected,
                "a second resolution must succeed if identical, or else return `Changed`: {second:?} after {first:?}"
            );
        }
    }
}

async fn only_forget_running_frees_a_running_attempt(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    for resolution in [finished(Ending::Completed, "found"), Resolution::RunAgain, Resolution::Forget] {
        assert_eq!(
            resolve(store, &intent, grant.fence, &resolution).await,
            ResolveReply::Running,
            "resolving a running attempt with `{resolution:?}` must return `Running`"
        );
    }
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, false)).await),
        RenewReply::Renewed,
        "a resolution that returns `Running` must leave the owner's claim renewable"
    );
    let reply = resolve(store, &intent, grant.fence, &Resolution::ForgetRunning).await;
    assert_eq!(
        reply,
        ResolveReply::Resolved,
        "resolving a running attempt with `ForgetRunning` must return `Resolved`"
    );
    assert_eq!(
        expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
        RenewReply::Lost,
        "the previous owner's renewal must return `Lost` after `ForgetRunning`"
    );
    assert_eq!(
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await),
        ReleaseReply::Unchanged,
        "the previous owner's release must return `Unchanged` after `ForgetRunning`"
    );
    assert_next_claim_is_first(&intent, store, grant.fence).await;
}

/// Asserts that the next claim is attempt 1, has a fencing token above `fence`, and reports a possible earlier side
/// effect.
async fn assert_next_claim_is_first(intent: &Intent, store: &impl Store, fence: Fence) {
    let next = granted(store.claim(&intent.claim_from(Fence::new(0))).await);
    assert_eq!(
        (next.attempt, next.origin),
        (1, Origin::AfterTakeover),
        "after `resolve` frees an in-flight, crashed or unknown record, a claim must be attempt 1 with `AfterTakeover`"
    );
    assert!(
        next.fence > fence,
        "a claim on a freed key must increase the fencing token, but got {} after {fence}",
        next.fence
    );
}

async fn a_resolution_requires_the_current_fencing_token(store: &impl Store) {
    let intent = Intent::new();
    let resolutions = [finished(Ending::Completed, "1"), Resolution::RunAgain, Resolution::ForgetRunning];
    for resolution in &resolutions {
        assert_eq!(
            resolve(store, &intent, Fence::new(1), resolution).await,
            ResolveReply::Absent,
            "resolving a missing record with `{resolution:?}` must return `Absent`"
        );
    }
    let (_, grant) = intent.release_as_unknown(store).await;
    for resolution in &resolutions {
        let another = Fence::new(grant.fence.get() - 1);
        assert_eq!(
            resolve(store, &intent, another, resolution).await,
            ResolveReply::Changed,
            "`{resolution:?}` must return `Changed` if its fencing token differs from the record's"
        );
    }
    let reply = expect_ok(store.claim(&intent.claim()).await);
    assert_eq!(
        reply,
        ClaimReply::Unknown { fence: grant.fence },
        "a resolution with a different fencing token must not change an unknown outcome"
    );
}

async fn a_finished_record_changes_only_if_it_is_forgotten(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.acquire(store).await;
    expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
    let found = finished(Ending::Completed, "found");
    assert_eq!(
        resolve(store, &intent, grant.fence, &found).await,
        ResolveReply::Changed,
        "resolving a released record with a result must return `Changed`"
    );
    let (claim, grant) = intent.acquire(store).await;
    expect_ok(store.complete(&intent.complete(&claim, grant, "its own", false)).await);
    for resolution in [found, Resolution::RunAgain] {
        assert_eq!(
            resolve(store, &intent, grant.fence, &resolution).await,
            ResolveReply::Changed,
            "resolving a record that has its own result with `{resolution:?}` must return `Changed`"
        );
    }
    assert_eq!(
        replayed(store.claim(&intent.claim()).await).kept.payload,
        "its own",
        "a resolution that returns `Changed` must not change the stored result"
    );
    assert_eq!(
        resolve(store, &intent, grant.fence, &Resolution::Forget).await,
        ResolveReply::Resolved,
        "resolving a finished record with `Forget` must return `Resolved`"
    );
    assert_eq!(
        resolve(store, &intent, grant.fence, &Resolution::Forget).await,
        ResolveReply::Absent,
        "a retried `Forget` must return `Absent` after it has deleted a finished record"
    );
    let next = granted(store.claim(&intent.with_other_arguments().claim()).await);
    assert_eq!(
        (next.attempt, next.origin),
        (1, Origin::Fresh),
        "`Forget` must delete a finished record, so that a claim with any fingerprint is a fresh first attempt"
    );
}

/// Simulates an operator who frees an exhausted key, for example to retry a dead letter after fixing its cause.
async fn freeing_an_exhausted_key_resets_its_attempt_count(store: &impl Store) {
    for resolution in [Resolution::RunAgain, Resolution::Forget] {
        let intent = Intent::new();
        let limited = || Claim { max_attempts: Some(1), ..intent.claim_from(Fence::new(0)) };
        let claim = limited();
        let grant = granted(store.claim(&claim).await);
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
        assert_eq!(
            expect_ok(store.claim(&limited()).await),
            ClaimReply::Exhausted,
            "a claim must get `Exhausted` after the last allowed attempt is released"
        );
        for _ in 0..2 {
            assert_eq!(
                resolve(store, &intent, grant.fence, &resolution).await,
                ResolveReply::Resolved,
                "resolving an exhausted key with `{resolution:?}` must return `Resolved`, even if retried"
            );
        }
        assert_eq!(
            expect_ok(store.claim(&claim).await),
            ClaimReply::Stale,
            "a delayed copy of a released claim must get `Stale`, even after `resolve` frees the key"
        );
        assert_eq!(
            expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
            RenewReply::Lost,
            "the previous owner's renewal must return `Lost` after `{resolution:?}` frees the key"
        );
        let next = granted(store.claim(&limited()).await);
        assert_eq!(
            (next.attempt, next.origin),
            (1, Origin::Fresh),
            "after `{resolution:?}` frees a released first attempt, a claim must be attempt 1 with `Fresh`"
        );
        assert!(
            next.fence > grant.fence,
            "a claim on a freed key must increase the fencing token, but got {} after {}",
            next.fence,
            grant.fence
        );
        assert_eq!(
            expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
            RenewReply::Lost,
            "the previous owner's renewal must return `Lost` after `{resolution:?}` and a new claim"
        );
    }
}

async fn a_late_owner_cannot_change_a_resolution(store: &impl Store) {
    for resolution in [finished(Ending::Completed, "found"), Resolution::RunAgain] {
        let intent = Intent::new();
        let (claim, grant) = intent.release_as_unknown(store).await;
        resolve(store, &intent, grant.fence, &resolution).await;
        let late = intent.complete(&claim, grant, "late", true);
        assert_eq!(
            expect_ok(store.complete(&late).await),
            CompleteReply::Lost,
            "a late owner's completion with its own result must return `Lost` after `{resolution:?}`"
        );
        assert_eq!(
            expect_ok(store.renew(&intent.renew(&claim, grant, true)).await),
            RenewReply::Lost,
            "a late owner's renewal must return `Lost` after `{resolution:?}`"
        );
        assert_eq!(
            expect_ok(store.release(&intent.release(&claim, Some(grant))).await),
            ReleaseReply::Unchanged,
            "a late owner's release must return `Unchanged` after `{resolution:?}`"
        );
        assert_eq!(
            resolve(store, &intent, grant.fence, &resolution).await,
            ResolveReply::Resolved,
            "a late owner must not change a resolved record"
        );
    }
}
