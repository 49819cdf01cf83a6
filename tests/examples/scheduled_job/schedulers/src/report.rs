//! The job's body. It writes the ledger to standard output, and takes orders from files in the working directory.

use std::path::Path;
use std::time::Duration;
use std::{fs, process};

use chrono::NaiveDateTime;
use tokio::time::sleep;

const WORK: Duration = Duration::from_millis(50);

pub(crate) fn note(event: &str, tick: NaiveDateTime) {
    println!("{event} {} {}", process::id(), tick.and_utc().timestamp_millis());
}

/// Notes the end of a run, even if it is cancelled.
struct Running(NaiveDateTime);

impl Drop for Running {
    fn drop(&mut self) {
        note("ended", self.0);
    }
}

pub(crate) async fn send_report(tick: NaiveDateTime) -> anyhow::Result<()> {
    note("started", tick);
    let _running = Running(tick);
    // Only one run can remove each file.
    if fs::remove_file("fail-once").is_ok() {
        note("failed", tick);
        anyhow::bail!("the provider is down");
    }
    if fs::remove_file("hang-once").is_ok() {
        note("hung", tick);
        std::future::pending::<()>().await;
    }
    while Path::new("hold").exists() {
        sleep(WORK).await;
    }
    sleep(WORK).await;
    note("finished", tick);
    Ok(())
}

pub(crate) async fn invoices_due(_tick: NaiveDateTime) -> anyhow::Result<Vec<u64>> {
    Ok((0..200).collect())
}

/// Sends an invoice at once, and confirms it later. The ledger has its number in place of a tick.
pub(crate) async fn deliver(invoice: u64) -> anyhow::Result<()> {
    println!("sent {} {invoice}", process::id());
    sleep(Duration::from_secs(2)).await;
    Ok(())
}
