//! A batch worker.

use futures_util::{StreamExt as _, stream};
use idem::idempotent;

#[idempotent(name = "invoices.send", key = invoice, retention = "30d")]
async fn send_invoice(invoice: u64) -> anyhow::Result<()> {
    deliver(invoice).await // your code
}

async fn run_batch(invoices: Vec<u64>, shutdown: impl Future) {
    let send = async |invoice| {
        if let Err(error) = send_invoice(invoice).await {
            eprintln!("invoice {invoice} is left for the next run: {error}");
        }
    };
    stream::iter(invoices).take_until(shutdown).for_each_concurrent(20, send).await;
}

// The rest tests the recipe.

use std::cell::RefCell;
use std::time::Duration;

use idem::Engine;
use idem::admin::{InspectReply, Status};
use tokio::time::sleep;

thread_local! {
    static SENT: RefCell<Vec<u64>> = RefCell::default();
}

async fn deliver(invoice: u64) -> anyhow::Result<()> {
    SENT.with_borrow_mut(|sent| sent.push(invoice));
    sleep(Duration::from_millis(100)).await;
    Ok(())
}

#[tokio::test]
async fn an_interrupted_batch_leaves_nothing_to_repeat() {
    let server = test_support::RedisServer::start().unwrap();
    let invoices: Vec<_> = (0..100).collect();
    for stop_at in [30, usize::MAX] {
        let engine = Engine::new(idem::RedisStore::from_url(&server.url()).unwrap());
        let shutdown = async {
            while SENT.with_borrow(Vec::len) < stop_at {
                sleep(Duration::from_millis(1)).await;
            }
        };
        idem::with_engine(engine.clone(), Box::pin(run_batch(invoices.clone(), shutdown))).await;
        engine.shutdown(Duration::from_secs(20)).await;
        let records = engine.list(None).next_page().await.unwrap().unwrap();
        let is_completed = |reply| matches!(reply, InspectReply::Known(known) if known.status == Status::Completed);
        assert!(!records.is_empty() && records.iter().all(|found| is_completed(found.reply)));
    }
    let mut sent = SENT.take();
    sent.sort_unstable();
    assert_eq!(sent, invoices);
}

#[idempotent(name = "invoices.preview", key = invoice)]
async fn preview(invoice: u64) -> Result<u64, idem::Error> {
    Ok(invoice)
}

#[tokio::test]
async fn the_engine_still_serves_calls_after_a_batch() {
    idem::test_engine!();
    Box::pin(run_batch(Vec::new(), std::future::pending::<()>())).await;
    assert_eq!(preview(7).await.unwrap(), 7);
}

/// Sends 100 new invoices every hour, together with the last `repeated` ones of the previous batch.
pub(super) async fn traffic(minute: u32, repeated: u64) {
    if !minute.is_multiple_of(60) {
        return;
    }
    let first = u64::from(minute / 60) * 100;
    let invoices = (first.saturating_sub(repeated)..first + 100).collect();
    Box::pin(run_batch(invoices, std::future::pending::<()>())).await;
    assert_eq!(SENT.take().len(), 100);
}
