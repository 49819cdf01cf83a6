// A batch worker. See docs/jobs.md.
// Run it with `cargo run --example recipes --features axum,redis-streams batch`.

use futures_util::{StreamExt as _, stream};

#[idem::idempotent(
    name = "invoices.send",
    key = invoice,
    retention = "30d",
    wait = "1m", // for another run that has this item, or has crashed in it
    detach,      // finish even if the batch is cancelled
)]
async fn send_invoice(invoice: u64) -> anyhow::Result<()> {
    let limit = std::time::Duration::from_mins(1); // fit this to your slowest item
    tokio::time::timeout(limit, deliver(invoice)).await? // your code
}

async fn run_batch(invoices: Vec<u64>, shutdown: impl Future) -> anyhow::Result<()> {
    let mut left = invoices.len();
    let mut cause = anyhow::anyhow!("the process is stopping");
    let send = async |invoice| (invoice, send_invoice(invoice).await);
    let calls = stream::iter(invoices).take_until(shutdown).map(send);
    let mut results = std::pin::pin!(calls.buffer_unordered(20));
    while let Some((invoice, result)) = results.next().await {
        match result {
            Ok(()) => left -= 1,
            Err(error) => {
                eprintln!("invoice {invoice} failed: {error}");
                cause = error;
            }
        }
    }
    if left > 0 {
        return Err(cause.context(format!("{left} invoices are left for the next run")));
    }
    Ok(())
}
