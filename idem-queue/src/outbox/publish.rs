//! Publishes the rows of one round.
//!
//! A broker can reject one message of a batch and accept the next, so a row is sent only after the previous row of its
//! key has been confirmed.

use std::collections::{BTreeMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

use super::rows::{Failure, OrderKey, Row};
use crate::error::QueueError;
use crate::source::Publisher;

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// No publish starts later than this into a round, so that the round ends before its transaction times out.
const LAST_START: Duration = Duration::from_secs(2);
/// How long a publish may take although its round has been interrupted. Abandoning it can cause a duplicate.
const GRACE: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct Report {
    pub(super) published: Vec<i64>,
    pub(super) failed: Vec<Failure>,
    /// The keys of the rows that failed.
    pub(super) blocked: HashSet<OrderKey>,
    /// The rows that were left when the round ended, in order.
    pub(super) remaining: Vec<i64>,
}

/// Publishes `rows`. Once `interrupt` is set, no further publish starts, and those that are slow fail.
pub(super) async fn publish(publisher: &impl Publisher, mut rows: Vec<Row>, interrupt: &SetOnce<()>) -> Report {
    let mut report = Report::default();
    let start = Instant::now();
    while !rows.is_empty() && start.elapsed() < LAST_START && !interrupt.initialized() {
        let batches = take_batches(&mut rows);
        let results = join_all(batches.iter().map(|batch| send(publisher, batch, interrupt))).await;
        for (batch, result) in batches.iter().zip(results) {
            let ids = batch.iter().map(|row| row.id);
            if let Err(error) = result {
                report.blocked.extend(batch.iter().filter_map(|row| row.key));
                report.failed.push(Failure { ids: ids.collect(), earlier_failures: batch[0].failures, error });
            } else {
                report.published.extend(ids);
            }
        }
        rows.retain(|row| row.key.is_none_or(|key| !report.blocked.contains(&key)));
    }
    report.remaining = rows.iter().map(|row| row.id).collect();
    report
}

/// Takes the first row of each key, and groups them by destination. A row that has failed is published alone, so that
/// it cannot make a whole batch fail again.
fn take_batches(rows: &mut Vec<Row>) -> Vec<Vec<Row>> {
    let mut keys = HashSet::new();
    let mut batches = BTreeMap::<_, Vec<_>>::new();
    for row in rows.extract_if(.., |row| row.key.is_none_or(|key| keys.insert(key))) {
        batches.entry(((row.failures > 0).then_some(row.id), row.destination.clone())).or_default().push(row);
    }
    batches.into_values().collect()
}

async fn send(publisher: &impl Publisher, batch: &[Row], interrupt: &SetOnce<()>) -> Result<(), QueueError> {
    let messages: Vec<_> = batch.iter().map(|row| row.message.clone()).collect();
    let confirmed = AssertUnwindSafe(async { publisher.publish(&batch[0].destination, &messages).await });
    let result = tokio::select! {
        biased;
        result = timeout(PUBLISH_TIMEOUT, confirmed.catch_unwind()) => result,
        _ = join(interrupt.wait(), sleep(GRACE)) => {
            return Err(QueueError::client("the broker had not confirmed the publish, and a migration was waiting"));
        }
    };
    match result {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(QueueError::client("the publisher panicked")),
        Err(_) => Err(QueueError::client("the broker did not confirm the publish in time")),
    }
}
