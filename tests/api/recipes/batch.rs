//! A batch worker.

use futures_util::{StreamExt as _, stream};
use idem::idempotent;

#[idempotent(
    name = "invoices.send",
    key = invoice,
    retention = "30d",
    wait = "1m", // for another run that has this item, or has crashed in it
    detach,      // finish even if the batch is cancelled
)]
async fn send_invoice(invoice: u64) -> anyhow::Result<()> {
    deliver(invoice).await // your code
}

async fn run_batch(invoices: Vec<u64>, shutdown: impl Future) -> anyhow::Result<()> {
    let mut left = invoices.len();
    let send = async |invoice| (invoice, send_invoice(invoice).await);
    let calls = stream::iter(invoices).take_until(shutdown).map(send);
    let mut results = std::pin::pin!(calls.buffer_unordered(20));
    while let Some((invoice, result)) = results.next().await {
        match result {
            Ok(()) => left -= 1,
            Err(error) => eprintln!("invoice {invoice} failed: {error}"),
        }
    }
    anyhow::ensure!(left == 0, "{left} invoices are left for the next run");
    Ok(())
}

// The rest tests the recipe.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::sleep;

thread_local! {
    static SENT: RefCell<Vec<u64>> = RefCell::default();
}

async fn deliver(invoice: u64) -> anyhow::Result<()> {
    SENT.with_borrow_mut(|sent| sent.push(invoice));
    sleep(Duration::from_millis(100)).await;
    Ok(())
}

#[idempotent(name = "invoices.preview", key = invoice)]
async fn preview(invoice: u64) -> Result<u64, idem::Error> {
    Ok(invoice)
}

#[tokio::test]
async fn the_engine_still_serves_calls_after_a_batch() {
    idem::test_engine!();
    Box::pin(run_batch(Vec::new(), std::future::pending::<()>())).await.expect("every item is done");
    assert_eq!(preview(7).await.unwrap(), 7);
}

/// Sends 100 new invoices every hour, together with the last `repeated` ones of the previous batch.
pub(super) async fn traffic(minute: u32, repeated: u64) {
    if !minute.is_multiple_of(60) {
        return;
    }
    let first = u64::from(minute / 60) * 100;
    let invoices = (first.saturating_sub(repeated)..first + 100).collect();
    Box::pin(run_batch(invoices, std::future::pending::<()>())).await.expect("every item is done");
    assert_eq!(SENT.take().len(), 100);
}
