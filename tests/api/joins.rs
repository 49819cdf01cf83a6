//! Concurrent calls of which one fails, as the manual's section on cancellation describes them.
#![cfg(feature = "macros")]

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::sleep;

thread_local! {
    static SENT: Cell<u32> = const { Cell::new(0) };
}

/// The last of ten recipients has a bad address.
async fn deliver(recipient: u32) -> anyhow::Result<()> {
    anyhow::ensure!(recipient != 9, "bad address");
    SENT.set(SENT.get() + 1);
    sleep(Duration::from_secs(1)).await;
    Ok(())
}

#[idem::idempotent(name = "mail.attached", key = recipient)]
async fn attached(recipient: u32) -> anyhow::Result<()> {
    deliver(recipient).await
}

#[idem::idempotent(name = "mail.detached", key = recipient, detach)]
async fn detached(recipient: u32) -> anyhow::Result<()> {
    deliver(recipient).await
}

async fn mails_after_four_tries<T>(job: impl AsyncFn() -> T) -> u32 {
    let engine = idem::Engine::in_memory();
    for _ in 0..4 {
        idem::with_engine(engine.clone(), job()).await;
        sleep(Duration::from_mins(1)).await;
    }
    SENT.take()
}

#[tokio::test(start_paused = true)]
async fn join_all_and_detach_keep_one_error_from_repeating_the_other_calls() {
    assert_eq!(mails_after_four_tries(async || try_join_all((0..10).map(attached)).await).await, 36);
    assert_eq!(mails_after_four_tries(async || join_all((0..10).map(attached)).await).await, 9);
    assert_eq!(mails_after_four_tries(async || try_join_all((0..10).map(detached)).await).await, 9);
}
