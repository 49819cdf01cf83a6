//! Conformance scenarios for [`Store::confirm`].

use std::time::Duration;

use futures_util::future::{join, join_all};

use crate::durability::Durability;
use crate::protocol::{Claim, ClaimReply, Complete, Confirm, ConfirmReply, Written};
use crate::record::{Ending, Fence, Token};
use crate::store::Store;

use super::intent::{Intent, expect_ok, granted, replayed};

/// Runs the scenarios at each level above `Acknowledged` that the store supports.
///
/// The test server may lack replicas or persistence, so a confirmation may time out or fail. Use [`reaches`] to
/// require a level.
///
/// # Panics
///
/// Panics if the store confirms a write that it does not hold, reports one that it holds as changed, or modifies a
/// record.
pub async fn all(store: &impl Store) {
    let timeout = Duration::from_millis(10);
    let levels = [Durability::Replicated { replicas: 1, timeout }, Durability::Fsynced { timeout }];
    let supported = levels.into_iter().filter(|level| store.supports(*level));
    join_all(supported.map(|level| Suite { store, level, must_reach: false }.run())).await;
}

/// Runs the scenarios on a deployment that provides `level`.
///
/// # Panics
///
/// Panics like [`all`], and also if a confirmation times out or fails.
pub async fn reaches(store: &impl Store, level: Durability) {
    assert!(store.supports(level), "the store must support {level:?}");
    Suite { store, level, must_reach: true }.run().await;
}

struct Suite<'a, S> {
    store: &'a S,
    level: Durability,
    must_reach: bool,
}

impl<S: Store> Suite<'_, S> {
    async fn run(self) {
        let results =
            [Ending::Completed, Ending::Failed].map(|ending| self.confirms_a_claim_and_then_its_result(ending));
        join(join_all(results), self.confirms_records_without_a_result()).await;
    }

    /// Asks the store to confirm each kind of write. Asserts that it confirms only `held`, the write that the record
    /// currently holds, and that it does so only for `fence` and not for the neighboring fencing tokens.
    async fn confirms_only(&self, claim: &Claim, fence: Fence, held: Option<Written>) {
        let writes = [Written::Claim(claim.token), Written::Claim(Token::random()), Written::Result, Written::Unknown];
        // Only `reaches` checks `Written::Released`, so that stores that predate this variant still pass `all`.
        let writes = writes.into_iter().chain(self.must_reach.then_some(Written::Released));
        let others = [fence.get() - 1, fence.get() + 1].map(|other| Some((Fence::new(other), held?)));
        let cases = writes.map(|written| (fence, written)).chain(others.into_iter().flatten());
        join_all(cases.map(|(queried, written)| async move {
            let is_held = queried == fence && held == Some(written);
            let expected = if is_held { ConfirmReply::Durable } else { ConfirmReply::Changed };
            match self.store.confirm(&Confirm::new(claim.identity.clone(), queried, written, self.level)).await {
                Ok(ConfirmReply::NotYet) | Err(_) if !self.must_reach => {}
                reply => assert_eq!(
                    expect_ok(reply),
                    expected,
                    "confirming {written:?} of {queried:?} must return {expected:?}, with {held:?} of {fence:?} stored"
                ),
            }
        }))
        .await;
    }

    async fn confirms_a_claim_and_then_its_result(&self, ending: Ending) {
        let store = self.store;
        let intent = Intent::new();
        let lease_left = || async {
            match expect_ok(store.claim(&intent.long_claim()).await) {
                ClaimReply::InFlight { left } => left,
                other => panic!("a duplicate must get `InFlight` while the lease is valid, but got {other:?}"),
            }
        };
        let claim = intent.long_claim();
        let grant = granted(store.claim(&claim).await);
        tokio::time::sleep(Intent::LEASE).await;
        let before = lease_left().await;
        self.confirms_only(&claim, grant.fence, Some(Written::Claim(claim.token))).await;
        // The margin allows for rounding.
        assert!(lease_left().await < before + Intent::LEASE / 2, "confirming must not extend the lease");

        expect_ok(store.complete(&Complete { ending, ..intent.complete(&claim, grant, "1", false) }).await);
        let before = replayed(store.claim(&intent.claim()).await);
        self.confirms_only(&claim, grant.fence, Some(Written::Result)).await;
        assert_eq!(replayed(store.claim(&intent.claim()).await), before, "confirming must not change the result");
    }

    async fn confirms_records_without_a_result(&self) {
        let store = self.store;
        let intent = Intent::new();
        let unsent = intent.claim();
        self.confirms_only(&unsent, unsent.proposed, None).await;

        let (claim, grant) = intent.acquire(store).await;
        expect_ok(store.release(&intent.release(&claim, Some(grant))).await);
        self.confirms_only(&claim, grant.fence, self.must_reach.then_some(Written::Released)).await;

        let (claim, grant) = intent.release_as_unknown(store).await;
        self.confirms_only(&claim, grant.fence, Some(Written::Unknown)).await;
    }
}
