//! Calls that withdraw claim after claim, because their second lookup finds a competitor or takes too long.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{RecordStore, StoreError};
use idem_core::{ErrorKind, Identity, OnConflict, Policy, StoreErrorKind};
use tokio::time::sleep;

use crate::support::server::{FAILS_OPEN, SECOND, Server, call, engine, ran_once};

/// A lookup on [`slow_server`] takes nearly all of this.
const LEASE: Duration = Duration::from_millis(500);

fn slow_server() -> Server {
    Server::new(10, 450)
}

#[tokio::test(start_paused = true)]
async fn lookups_that_use_up_the_lease_are_neither_a_conflict_nor_an_outage() {
    for policy in [Policy::new(), FAILS_OPEN] {
        let moving = engine(&slow_server(), policy.lease(LEASE), true);
        let error = call(moving, 1, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
        assert!(error.is_retryable());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_conflicts_outlasts_slow_lookups() {
    let old = slow_server();
    let policy = Policy::new().lease(LEASE).on_conflict(OnConflict::Wait(30 * SECOND));
    let waiting = tokio::spawn(call(engine(&old, policy, true), 1, Duration::ZERO));
    sleep(10 * SECOND).await;
    old.0.millis.store(1, SeqCst);
    assert!(ran_once(&waiting.await.unwrap()));
}

/// Shows the records of `busy` only to every second request, like a competitor that keeps withdrawing its claim too.
#[derive(Debug, Clone)]
struct Alternating {
    busy: Server,
    is_shown: Arc<AtomicBool>,
}

impl RecordStore for Alternating {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        if self.is_shown.fetch_not(SeqCst) { self.busy.update(identity, decide).await } else { Ok(decide(None).reply) }
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.busy.page(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_competitor_in_every_second_lookup_is_a_conflict() {
    let busy = Server::new(10, 1);
    tokio::spawn(call(busy.engine(Policy::new()), 1, 3600 * SECOND));
    sleep(SECOND).await;
    let old = Alternating { busy, is_shown: Arc::default() };
    let error = call(engine(&old, Policy::new(), true), 1, Duration::ZERO).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InFlight);
    assert!(error.retry_after() < Some(SECOND), "the call never sent a claim to the competitor's store");
}
