//! A handler with `recover_after`, in every mode of the kit.

use idem::testing::{Simulation, error_point};
use idem::{Error, idempotent};

use crate::bank::{Bank, simulation};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The delay is the longest one, which no backoff of the kit would outlast.
#[idempotent(
    name = "recover_after.refund", key = number, skip(bank),
    at_most_once, recover = find(bank), recover_after = "1d", retention = "30d",
)]
async fn refund(bank: &Bank, number: u32) -> Result<(), BoxError> {
    error_point("sending").await?;
    bank.book("refund").await;
    Ok(error_point("sent").await?)
}

async fn find(bank: &Bank) -> Result<Option<()>, BoxError> {
    error_point("listing").await?;
    Ok(bank.find("refund").await?)
}

#[test]
fn explore_outlasts_the_wait() {
    for simulation in [simulation(), Simulation::with_io(async |_| Bank::default())] {
        let check = async |bank: &Bank, ()| assert_eq!(bank.entries(), ["refund"]);
        simulation.explore(async |bank| refund(bank, 1).await, check).unwrap();
    }
}

#[test]
fn the_retry_after_a_crash_outlasts_the_wait() {
    let check = async |bank: &Bank, retry: Result<(), BoxError>| {
        retry.unwrap();
        assert_eq!(bank.entries(), ["refund"]);
    };
    simulation().crash_at_every_await(async |bank| refund(bank, 1).await, check).unwrap();
}

#[test]
fn duplicates_refund_once() {
    let deliver = async |bank: &Bank, number: &u32| refund(bank, *number).await.is_ok();
    simulation().duplicates(1, &[1], deliver, async |bank| bank.entries()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_test_with_a_paused_clock_can_sleep_through_the_wait() {
    #[idempotent(
        name = "recover_after.times_out", key = number, skip(bank),
        at_most_once, recover = find(bank), recover_after = "5m", detach,
    )]
    async fn times_out(bank: &Bank, number: u32) -> Result<(), BoxError> {
        bank.book("refund").await;
        Err("timeout".into())
    }

    idem::test_engine!();
    let bank = Bank::default();
    times_out(&bank, 1).await.unwrap_err();
    let early = times_out(&bank, 1).await.unwrap_err();
    let wait = early.downcast_ref::<Error>().unwrap().retry_after().unwrap();
    assert_eq!(wait.as_secs(), 330);
    tokio::time::sleep(wait).await;
    times_out(&bank, 1).await.unwrap();
    assert_eq!(bank.entries(), ["refund"]);
}
