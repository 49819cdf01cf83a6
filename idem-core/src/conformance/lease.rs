//! Tells a violation of the protocol from a store that is too slow for the scenarios' short leases.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

/// The lease in milliseconds of the scenarios that wait for it to expire.
pub(super) const LEASE: u64 = 300;
/// How long to wait until such a lease has certainly expired.
pub(super) const EXPIRY: Duration = Duration::from_millis(LEASE + 20);
/// A lease in milliseconds that outlasts a scenario on a slow store.
pub(super) const LONG_LEASE: u64 = 60_000;

tokio::task_local! {
    /// How long the current scenario has waited on purpose.
    static PAUSED: Cell<Duration>;
}

/// Waits on purpose, which does not count as the store's time.
pub(super) async fn pause(duration: Duration) {
    let _ = PAUSED.try_with(|paused| paused.set(paused.get() + duration));
    sleep(duration).await;
}

/// Runs a scenario that needs a short lease to stay valid. If it fails after its requests could have used up that lease,
/// the panic says so.
pub(super) async fn within_lease(scenario: impl Future<Output = ()>) {
    let started = Instant::now();
    let scenario = async {
        let result = AssertUnwindSafe(scenario).catch_unwind().await;
        (result, PAUSED.with(Cell::get))
    };
    let (result, paused) = PAUSED.scope(Cell::default(), scenario).await;
    let Err(panic) = result else { return };
    let requests = started.elapsed().saturating_sub(paused);
    // The scenario that renews waits for half a lease between its requests.
    if requests < Duration::from_millis(LEASE / 2) {
        resume_unwind(panic);
    }
    let failure = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    panic!(
        "the store or its host may be too slow for this scenario, whose requests took {requests:.0?} under a lease of \
         {LEASE}ms. Run the suite again on an idle host near the database, before you rely on this failure: {}",
        failure.unwrap_or("a panic without a message")
    );
}
