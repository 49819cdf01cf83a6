//! A batch worker.

recipe!(batch);

use futures_util::FutureExt as _;
use support::drills::excuses::{CRASH, ERROR, OUTAGE, SHUTDOWN};
use support::drills::{BATCH_SIZE, Caller, Recipe, SERVICE, fleet, ledger};
use support::traffic::{Day, Traffic};

#[idem::idempotent(name = "invoices.preview", key = invoice)]
async fn preview(invoice: u64) -> Result<u64, idem::Error> {
    Ok(invoice)
}

#[tokio::test]
async fn the_engine_still_serves_calls_after_a_batch() {
    idem::test_engine!();
    Box::pin(run_batch(Vec::new(), std::future::pending::<()>())).await.expect("every item is done");
    assert_eq!(preview(7).await.unwrap(), 7);
}

/// The scheduled job relies on this, so that an outage of the store does not use up its tries.
#[tokio::test]
async fn a_batch_passes_on_a_retryable_error_of_idem() {
    idem::test_engine!();
    idem::Engine::current().shutdown(std::time::Duration::ZERO).await;
    let error = Box::pin(run_batch(vec![1], std::future::pending::<()>())).await.unwrap_err();
    assert!(error.downcast_ref().is_some_and(idem::Error::is_retryable), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn an_overlapping_or_later_run_succeeds_and_sends_nothing_again() {
    idem::test_engine!();
    downstream::takes("deliver", std::time::Duration::from_secs(40));
    let run = || Box::pin(run_batch(vec![1], std::future::pending::<()>()));
    tokio::try_join!(run(), run()).unwrap();
    tokio::time::sleep(std::time::Duration::from_hours(29 * 24)).await;
    run().await.unwrap();
    assert_eq!(downstream::requests("deliver"), 1);
}

async fn request() -> bool {
    let result = run_batch((0..BATCH_SIZE).collect(), fleet::sigterm()).await;
    result.inspect(|()| ledger::report_done(0..BATCH_SIZE)).is_ok()
}

const DRILLS: Recipe = Recipe {
    effect: Some("deliver"),
    caller: Some(Caller { request: |_| request().boxed(), timeout: 3600, pause: 60 }),
    items: BATCH_SIZE,
    excuses: &[CRASH, ERROR, SHUTDOWN, OUTAGE],
    ..SERVICE
};

#[test]
fn survives_the_quick_drills() {
    DRILLS.run_quick_drills();
}

#[test]
#[ignore = "slow"]
fn survives_the_slow_drills() {
    DRILLS.run_slow_drills();
}

/// Sends 100 new invoices every hour, together with the last `repeated` ones of the previous batch.
async fn traffic(minute: u32, repeated: u64) {
    downstream::takes("deliver", std::time::Duration::from_millis(100));
    if !minute.is_multiple_of(60) {
        return;
    }
    let first = u64::from(minute / 60) * 100;
    let invoices = (first.saturating_sub(repeated)..first + 100).collect();
    Box::pin(run_batch(invoices, std::future::pending::<()>())).await.expect("every item is done");
    assert_eq!(downstream::take("deliver").len(), 100);
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("overlapping batches", || Day::of(async |minute| traffic(minute, 10).await)).check();
    Traffic::new("batches of new items", || Day::of(async |minute| traffic(minute, 0).await))
        .fires_later(("IdemDuplicatesZero", "invoices.send"))
        .explained()
        .check();
}
