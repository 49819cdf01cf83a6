//! A daily job keyed by its date, which runs once even if several schedulers start it. `detach` protects it from a
//! scheduler that stops waiting, and `recover` looks up its outcome after a crash, once `recover_after` has passed.
//!
//! ```text
//! cargo run --example nightly_job --features chrono                                     # in memory
//! # With Redis, a second run replays the results.
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example nightly_job --features chrono
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what happened")]

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chrono::{Days, NaiveDate};
use idem::{Engine, ErrorKind, RedisStore, idempotent};
use tokio::time::sleep;

/// The external system that receives settlement files and can be queried for them.
#[derive(Debug, Default)]
struct Bank {
    files: Mutex<BTreeMap<NaiveDate, u64>>,
}

impl Bank {
    /// Stores the file immediately, but confirms it only after a delay.
    async fn upload(&self, day: NaiveDate) -> anyhow::Result<u64> {
        println!("  the bank receives the file for {day}");
        let number = {
            let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
            let number = files.len() as u64 + 1;
            files.insert(day, number);
            number
        };
        sleep(Duration::from_millis(500)).await;
        Ok(number)
    }

    /// Waits until the file has been stored, which is before it is confirmed.
    async fn wait_for_file(&self, day: NaiveDate) {
        while !self.files.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&day) {
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn find(&self, day: NaiveDate) -> anyhow::Result<Option<u64>> {
        println!("  recover queries the bank for {day}");
        sleep(Duration::from_millis(20)).await;
        Ok(self.files.lock().unwrap_or_else(PoisonError::into_inner).get(&day).copied())
    }
}

// The lease is short so that the example recovers quickly. It is renewed while the body runs, so it does not have to
// cover the whole job. `recover_after` must outlast the time that the bank takes to list a file, or the lookup misses
// it and the file is uploaded twice. Allow minutes for a real bank.
#[idempotent(
    name = "settlement.upload",
    key = day,
    skip(bank),
    lease = "2s",
    retention = "30d",
    detach,
    at_most_once,
    recover = bank.find(day),
    recover_after = "10s"
)]
async fn settle(bank: Arc<Bank>, day: NaiveDate) -> anyhow::Result<u64> {
    tokio::time::timeout(Duration::from_mins(1), bank.upload(day)).await?
}

/// Starts the job, retrying while it is in flight elsewhere.
async fn run(bank: &Arc<Bank>, day: NaiveDate) -> anyhow::Result<u64> {
    loop {
        let error = match settle(Arc::clone(bank), day).await {
            Ok(number) => return Ok(number),
            Err(error) => error,
        };
        match idem::Error::extract(error.as_ref()) {
            Some(found) if found.kind() == ErrorKind::InFlight => {
                sleep(found.retry_after().unwrap_or_default()).await;
            }
            _ => return Err(error),
        }
    }
}

/// Simulates a scheduler that cancels its call during the upload.
async fn cancel_during_upload(bank: &Arc<Bank>, day: NaiveDate) -> anyhow::Result<&'static str> {
    tokio::select! {
        biased;
        () = bank.wait_for_file(day) => Ok("the upload was in flight"),
        settled = settle(Arc::clone(bank), day) => settled.map(|_| "the job had already finished"),
    }
}

/// Simulates a crash during the upload by shutting down the job's runtime.
fn crash(bank: &Arc<Bank>, day: NaiveDate) -> anyhow::Result<&'static str> {
    let process = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    process.block_on(cancel_during_upload(bank, day))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    idem::install(match std::env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    })?;
    let bank = Arc::new(Bank::default());
    let first_day = NaiveDate::from_ymd_opt(2026, 11, 1).ok_or("no such day")?;
    let second_day = first_day + Days::new(1);
    let third_day = first_day + Days::new(2);

    let (one, other) = tokio::join!(run(&bank, first_day), run(&bank, first_day));
    println!("two schedulers at once: file {} and file {}", one?, other?);

    println!("a scheduler gives up waiting: {}", cancel_during_upload(&bank, second_day).await?);
    println!("the retry returns: file {}", run(&bank, second_day).await?);

    let shared_bank = Arc::clone(&bank);
    println!("a process dies: {}", tokio::task::spawn_blocking(move || crash(&shared_bank, third_day)).await??);
    println!("the retry returns: file {}", run(&bank, third_day).await?);
    Ok(())
}
