//! Conformance scenarios for [`Store::resolve`].

use bytes::Bytes;

use crate::codec::Codec;
use crate::protocol::{Claim, ClaimReply, CompleteReply, ReleaseReply, RenewReply, Resolution, ResolveReply};
use crate::record::{Ending, Fence, Kept, Origin};
use crate::store::Store;

use super::intent::{Intent, answered, granted, replayed};

/// Runs all scenarios in this module.
///
/// # Panics
///
/// Panics if the store violates the protocol.
pub async fn all(store: &impl Store) {
    an_unknown_outcome_gets_its_result(store).await;
    after_an_unknown_outcome_the_next_call_runs(store).await;
    a_crash_that_nobody_met_is_resolved_likewise(store).await;
    a_resolution_recognises_itself_and_no_other(store).await;
    a_running_attempt_is_freed_only_if_that_is_asked_for(store).await;
    only_the_attempt_that_was_looked_at_is_resolved(store).await;
    a_finished_record_changes_only_if_it_is_forgotten(store).await;
    after_exhausted_attempts_the_next_one_is_the_first(store).await;
    a_late_owner_changes_no_resolution(store).await;
}

fn finished(ending: Ending, payload: &'static str) -> Resolution {
    let payload = Bytes::from_static(payload.as_bytes());
    Resolution::Finished(ending, Kept { codec: Some(Codec::Json), payload, trace: None })
}

async fn resolve(store: &impl Store, intent: &Intent, fence: Fence, resolution: &Resolution) -> ResolveReply {
    answered(store.resolve(&intent.resolve(fence, resolution.clone())).await)
}

async fn an_unknown_outcome_gets_its_result(store: &impl Store) {
    for ending in [Ending::Completed, Ending::Failed] {
        let intent = Intent::new();
        let (_, grant) = intent.unknown(store).await;
        assert_eq!(resolve(store, &intent, grant.fence, &finished(ending, "found")).await, ResolveReply::Resolved);
        let told = replayed(store.claim(&intent.claim()).await);
        assert_eq!((told.ending, &told.kept.payload[..]), (ending, &b"found"[..]));
        assert_eq!((told.fence, told.attempt), (grant.fence, grant.attempt));
        let reply = answered(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(reply, ClaimReply::Mismatch, "the arguments stay bound");
    }
}

async fn after_an_unknown_outcome_the_next_call_runs(store: &impl Store) {
    for resolution in [Resolution::RunAgain, Resolution::Forget, Resolution::ForgetRunning] {
        let intent = Intent::new();
        let (claim, grant) = intent.unknown(store).await;
        assert_eq!(resolve(store, &intent, grant.fence, &resolution).await, ResolveReply::Resolved);
        let late = intent.complete(&claim, grant, "late", true);
        assert_eq!(answered(store.complete(&late).await), CompleteReply::Lost, "what its owner still sends is refused");
        let reply = answered(store.claim(&intent.with_other_arguments().claim()).await);
        assert_eq!(reply, ClaimReply::Mismatch, "the arguments stay bound");
        follows(&intent, store, grant.fence).await;
    }
}

async fn a_crash_that_nobody_met_is_resolved_likewise(store: &impl Store) {
    let found = Intent::new();
    let freed = Intent::new();
    let (_, grant) = found.won(store).await;
    let (_, other) = freed.won(store).await;
    found.lease_ends().await;
    let result = finished(Ending::Completed, "found");
    assert_eq!(resolve(store, &found, grant.fence, &result).await, ResolveReply::Resolved);
    assert_eq!(replayed(store.claim(&found.claim()).await).kept.payload, "found");
    assert_eq!(resolve(store, &freed, other.fence, &Resolution::Forget).await, ResolveReply::Resolved);
    follows(&freed, store, other.fence).await;
}

async fn a_resolution_recognises_itself_and_no_other(store: &impl Store) {
    let resolutions = [
        finished(Ending::Completed, "1"),
        finished(Ending::Completed, "2"),
        finished(Ending::Failed, "1"),
        Resolution::RunAgain,
    ];
    for first in &resolutions {
        let intent = Intent::new();
        let (_, grant) = intent.unknown(store).await;
        resolve(store, &intent, grant.fence, first).await;
        for second in &resolutions {
            let right = if first == second { ResolveReply::Resolved } else { ResolveReply::Changed };
            assert_eq!(resolve(store, &intent, grant.fence, second).await, right, "{second:?} after {first:?}");
        }
    }
}

async fn a_running_attempt_is_freed_only_if_that_is_asked_for(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.won(store).await;
    for resolution in [finished(Ending::Completed, "found"), Resolution::RunAgain, Resolution::Forget] {
        assert_eq!(resolve(store, &intent, grant.fence, &resolution).await, ResolveReply::Running);
    }
    assert_eq!(answered(store.renew(&intent.renew(&claim, grant, false)).await), RenewReply::Renewed);
    let reply = resolve(store, &intent, grant.fence, &Resolution::ForgetRunning).await;
    assert_eq!(reply, ResolveReply::Resolved);
    assert_eq!(answered(store.renew(&intent.renew(&claim, grant, true)).await), RenewReply::Lost);
    assert_eq!(answered(store.release(&intent.release(&claim, Some(grant))).await), ReleaseReply::Unchanged);
    follows(&intent, store, grant.fence).await;
}

/// Asserts that the next claim is attempt 1, has a fencing token above `fence`, and reports a possible earlier side
/// effect.
async fn follows(intent: &Intent, store: &impl Store, fence: Fence) {
    let next = granted(store.claim(&intent.claim_from(Fence::new(0))).await);
    assert_eq!((next.attempt, next.origin), (1, Origin::AfterTakeover), "attempts are counted anew");
    assert!(next.fence > fence, "{} follows {fence}", next.fence);
}

async fn only_the_attempt_that_was_looked_at_is_resolved(store: &impl Store) {
    let intent = Intent::new();
    let resolutions = [finished(Ending::Completed, "1"), Resolution::RunAgain, Resolution::ForgetRunning];
    for resolution in &resolutions {
        assert_eq!(resolve(store, &intent, Fence::new(1), resolution).await, ResolveReply::Absent);
    }
    let (_, grant) = intent.unknown(store).await;
    for resolution in &resolutions {
        let another = Fence::new(grant.fence.get() - 1);
        assert_eq!(resolve(store, &intent, another, resolution).await, ResolveReply::Changed);
    }
    let reply = answered(store.claim(&intent.claim()).await);
    assert_eq!(reply, ClaimReply::Unknown { fence: grant.fence });
}

async fn a_finished_record_changes_only_if_it_is_forgotten(store: &impl Store) {
    let intent = Intent::new();
    let (claim, grant) = intent.won(store).await;
    answered(store.release(&intent.release(&claim, Some(grant))).await);
    let found = finished(Ending::Completed, "found");
    assert_eq!(resolve(store, &intent, grant.fence, &found).await, ResolveReply::Changed, "its owner gave up");
    let (claim, grant) = intent.won(store).await;
    answered(store.complete(&intent.complete(&claim, grant, "its own", false)).await);
    for resolution in [found, Resolution::RunAgain] {
        assert_eq!(resolve(store, &intent, grant.fence, &resolution).await, ResolveReply::Changed);
    }
    assert_eq!(replayed(store.claim(&intent.claim()).await).kept.payload, "its own");
    assert_eq!(resolve(store, &intent, grant.fence, &Resolution::Forget).await, ResolveReply::Resolved);
    assert_eq!(resolve(store, &intent, grant.fence, &Resolution::Forget).await, ResolveReply::Absent);
    let next = granted(store.claim(&intent.with_other_arguments().claim()).await);
    assert_eq!((next.attempt, next.origin), (1, Origin::Fresh), "with any arguments");
}

/// Simulates an operator who frees an exhausted key, for example to retry a dead letter after fixing its cause.
async fn after_exhausted_attempts_the_next_one_is_the_first(store: &impl Store) {
    for resolution in [Resolution::RunAgain, Resolution::Forget] {
        let intent = Intent::new();
        let limited = || Claim { max_attempts: Some(1), ..intent.claim_from(Fence::new(0)) };
        let claim = limited();
        let grant = granted(store.claim(&claim).await);
        answered(store.release(&intent.release(&claim, Some(grant))).await);
        assert_eq!(answered(store.claim(&limited()).await), ClaimReply::Exhausted);
        for _ in 0..2 {
            assert_eq!(resolve(store, &intent, grant.fence, &resolution).await, ResolveReply::Resolved);
        }
        assert_eq!(answered(store.claim(&claim).await), ClaimReply::Stale, "a late message wins nothing");
        assert_eq!(answered(store.renew(&intent.renew(&claim, grant, true)).await), RenewReply::Lost);
        let next = granted(store.claim(&limited()).await);
        assert_eq!((next.attempt, next.origin), (1, Origin::Fresh));
        assert!(next.fence > grant.fence, "{} follows {}", next.fence, grant.fence);
        assert_eq!(answered(store.renew(&intent.renew(&claim, grant, true)).await), RenewReply::Lost);
    }
}

async fn a_late_owner_changes_no_resolution(store: &impl Store) {
    for resolution in [finished(Ending::Completed, "found"), Resolution::RunAgain] {
        let intent = Intent::new();
        let (claim, grant) = intent.unknown(store).await;
        resolve(store, &intent, grant.fence, &resolution).await;
        let late = intent.complete(&claim, grant, "late", true);
        assert_eq!(answered(store.complete(&late).await), CompleteReply::Lost);
        assert_eq!(answered(store.renew(&intent.renew(&claim, grant, true)).await), RenewReply::Lost);
        assert_eq!(answered(store.release(&intent.release(&claim, Some(grant))).await), ReleaseReply::Unchanged);
        assert_eq!(resolve(store, &intent, grant.fence, &resolution).await, ResolveReply::Resolved, "it is as it was");
    }
}
