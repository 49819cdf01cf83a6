//! Conformance scenarios for a claim with [`Claim::recover_after`].

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::{Claim, ClaimReply, GivenUp, OnCrash, Release, UNKNOWN_TTL};
use crate::record::Origin;
use crate::store::Store;

use super::intent::{Intent, expect_ok, granted};
use super::lease::{LEASE, LONG_LEASE, pause};

/// A delay in milliseconds that the scenario waits for.
const SHORT_DELAY: u64 = 50;
/// How far the store's clock may be off. It is shorter than the lease, so a wait that leaves out the lease is noticed.
const TOLERANCE: Duration = Duration::from_millis(LEASE / 2);

/// Covers both ways to an unknown outcome: a crash, and a release after an error.
pub(super) async fn a_recovery_waits_for_one_lease_and_the_delay(store: &impl Store) {
    let began = Instant::now();
    let (crashed, failed) = (Intent::new(), Intent::new());
    granted(store.claim(&delayed(&crashed, LONG_LEASE)).await);
    let claim = delayed(&failed, LONG_LEASE);
    let grant = granted(store.claim(&claim).await);
    let release = Release { given_up: GivenUp::Unknown, ttl: claim.ttl, ..failed.release(&claim, Some(grant)) };
    expect_ok(store.release(&release).await);

    // The lease counts after an error too, although no call holds it.
    assert_settling(store, &failed, began, LEASE + LONG_LEASE).await;
    crashed.wait_for_expiry().await;
    for intent in [&crashed, &failed] {
        assert_settling(store, intent, began, LONG_LEASE).await;
    }

    // If one of the refused claims had restarted the wait, these would be refused too.
    pause(Duration::from_millis(SHORT_DELAY)).await;
    for intent in [&crashed, &failed] {
        let reply = expect_ok(store.claim(&delayed(intent, SHORT_DELAY)).await);
        assert!(
            matches!(reply, ClaimReply::Acquired(grant) if (grant.attempt, grant.origin) == (2, Origin::Recovering)),
            "once one lease and `recover_after` have passed, a claim must be the next attempt, with `Recovering`, \
             whatever its `on_crash` is, but got {reply:?}"
        );
    }
}

/// Creates the claim that the engine sends for a call with a delay of `millis`.
fn delayed(intent: &Intent, millis: u64) -> Claim {
    Claim { ttl: UNKNOWN_TTL, on_crash: OnCrash::Refuse, recover_after: Some(millis), ..intent.claim() }
}

/// Checks that a claim with a long delay has to wait for at most `longest` milliseconds, and for at least what remains
/// of a wait that started at `began`.
async fn assert_settling(store: &impl Store, intent: &Intent, began: Instant, longest: u64) {
    let reply = expect_ok(store.claim(&delayed(intent, LONG_LEASE)).await);
    let shortest = Duration::from_millis(LEASE + LONG_LEASE).saturating_sub(began.elapsed() + TOLERANCE);
    let expected = shortest..=Duration::from_millis(longest) + TOLERANCE;
    assert!(
        matches!(reply, ClaimReply::Settling { left } if expected.contains(&left)),
        "until one lease and `recover_after` have passed, a claim must get `Settling` with the remaining time \
         ({expected:?}), but got {reply:?}"
    );
}
