//! The manual's steps for replacing hand-written deduplication during a rolling deploy.
#![cfg(feature = "macros")]

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, bail};
use idem::{Engine, idempotent};
use tokio::time::{Instant, sleep};

const OLD_RETENTION: Duration = Duration::from_hours(1);
const BODY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
enum Release {
    HandWritten,
    Wrapped,
    IdemOnly,
}

use Release::{HandWritten, IdemOnly, Wrapped};

/// What all instances share.
struct Fleet {
    engine: Engine,
    /// The hand-written records with their expiry. One without a result is a lock.
    records: Mutex<HashMap<String, (Option<u32>, Instant)>>,
    charges: AtomicU32,
}

impl Fleet {
    fn new() -> Self {
        Self { engine: Engine::in_memory(), records: Mutex::default(), charges: AtomicU32::new(0) }
    }

    async fn charge(&self) -> u32 {
        let receipt = self.charges.fetch_add(1, SeqCst) + 1;
        sleep(BODY).await;
        receipt
    }

    async fn hand_written(&self, order: &str) -> Result<u32> {
        let records = || self.records.lock().expect("no panic");
        let known = records().get(order).copied().filter(|(_, expiry)| *expiry > Instant::now());
        match known {
            Some((Some(receipt), _)) => return Ok(receipt),
            Some((None, _)) => bail!("in flight"),
            None => records().insert(order.to_owned(), (None, Instant::now() + OLD_RETENTION)),
        };
        let receipt = self.charge().await;
        records().insert(order.to_owned(), (Some(receipt), Instant::now() + OLD_RETENTION));
        Ok(receipt)
    }

    /// The attribute is the same in both steps.
    #[idempotent(name = "switching.charge", key = order, engine = self.engine, skip(release))]
    async fn annotated(&self, order: &str, release: Release) -> Result<u32> {
        if matches!(release, Wrapped) { self.hand_written(order).await } else { Ok(self.charge().await) }
    }

    async fn call(&self, release: Release) -> Option<u32> {
        match release {
            HandWritten => self.hand_written("order").await.ok(),
            Wrapped | IdemOnly => self.annotated("order", release).await.ok(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn instances_of_consecutive_steps_charge_once() {
    for (first, second) in [(HandWritten, Wrapped), (Wrapped, HandWritten), (Wrapped, IdemOnly), (IdemOnly, Wrapped)] {
        let fleet = Fleet::new();
        let concurrent = async {
            sleep(BODY / 2).await;
            fleet.call(second).await
        };
        assert_eq!(tokio::join!(fleet.call(first), concurrent), (Some(1), None), "{first:?}, {second:?}");
        sleep(OLD_RETENTION / 2).await;
        assert_eq!((fleet.call(second).await, fleet.call(first).await), (Some(1), Some(1)), "{first:?}, {second:?}");
        assert_eq!(fleet.charges.load(SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_the_first_step_replayed_survives_the_old_records() {
    let fleet = Fleet::new();
    assert_eq!((fleet.call(HandWritten).await, fleet.call(Wrapped).await), (Some(1), Some(1)));
    fleet.records.lock().expect("no panic").clear();
    assert_eq!(fleet.call(IdemOnly).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn deleting_the_old_code_while_its_records_are_live_charges_twice() {
    for (first, second) in [(HandWritten, IdemOnly), (IdemOnly, HandWritten)] {
        let fleet = Fleet::new();
        assert_eq!((fleet.call(first).await, fleet.call(second).await), (Some(1), Some(2)));
    }
}
