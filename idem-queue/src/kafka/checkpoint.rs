//! Counts crashes in the metadata of committed offsets, because Kafka has no delivery count.
//!
//! A record whose crashes are counted is called *watched*. Before its handler starts, its offset is committed with the
//! crash count already incremented, so the increment remains if the process dies. When the record is settled, a second
//! commit undoes the increment.
//!
//! That costs two round trips, so normally only the first record after a partition is assigned is watched, and the next
//! automatic commit erases the metadata. If a partition's new owner still finds metadata, the group may be in a crash
//! loop, so that owner watches every record for a while.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::{ClientContext, Offset};
use tokio::time::timeout;

use super::client::{Client, run_on_thread};
use super::partitions::{Checkpoint, Receipt};
use crate::history::unix_millis;
use crate::source::Delivery;

const TIMEOUT: Duration = Duration::from_secs(5);
/// One day, which is the default retention. A record that is redelivered later than this runs again.
const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// Restores what the partition's previous owner committed, and counts a watched delivery as a crash in advance.
pub(super) async fn begin<C: ClientContext + 'static>(
    client: &Arc<Client<C>>,
    delivery: &mut Delivery<Receipt>,
    queue: &str,
) {
    let mut found = None;
    if delivery.receipt.opens_assignment {
        let list = delivery.receipt.partition.to_list();
        let reading = request(client, move |client| {
            Ok(client.committed_offsets(list, TIMEOUT)?.elements().iter().find_map(|found| match found.offset() {
                Offset::Offset(offset) => Some(Checkpoint::parse(offset, found.metadata())),
                _ => None,
            }))
        });
        match reading.await {
            Some(Some(checkpoint)) => found = checkpoint,
            Some(None) => warn_if_replaying(&delivery.receipt, queue),
            None => {}
        }
    }
    client.context().shared.lock().watch(delivery, found);
    let Delivery { receipt, crashes, history, .. } = &*delivery;
    let checkpoint = Checkpoint { offset: receipt.offset, crashes: crashes.saturating_add(1), history: *history };
    commit(client, receipt, checkpoint).await;
}

/// Warns if a partition without a committed offset starts at an old record, as it does after its group was deleted.
fn warn_if_replaying(Receipt { partition, record, .. }: &Receipt, queue: &str) {
    let days = record.timestamp.map_or(0, |written| unix_millis().saturating_sub(written) / DAY_MILLIS);
    if days > 0 {
        tracing::warn!(
            queue,
            topic = &*partition.topic,
            partition = partition.index,
            days,
            "the group has no offset for this partition and starts at old records; if it has handled them before, those \
             older than the retention run again"
        );
    }
}

/// Commits the result of a delivery if it is watched.
pub(super) async fn settle<C: ClientContext + 'static>(client: &Arc<Client<C>>, receipt: &Receipt, result: Checkpoint) {
    if receipt.is_watched {
        client.context().shared.lock().set_handover(receipt, result);
        commit(client, receipt, result).await;
    }
}

async fn commit<C: ClientContext + 'static>(client: &Arc<Client<C>>, receipt: &Receipt, checkpoint: Checkpoint) {
    if client.context().shared.lock().is_current(receipt) {
        let list = checkpoint.to_list(&receipt.partition);
        request(client, move |client| client.commit(&list?, CommitMode::Sync)).await;
    }
}

/// Runs a blocking request. A failed request only makes a crash count inexact, so it does not hold up the record.
async fn request<C: ClientContext + 'static, T: Send + 'static>(
    client: &Arc<Client<C>>,
    request: impl FnOnce(&Client<C>) -> KafkaResult<T> + Send + 'static,
) -> Option<T> {
    let client = Arc::clone(client);
    let error = match timeout(TIMEOUT, run_on_thread(move || request(&client))).await {
        Ok(Ok(Ok(reply))) => return Some(reply),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, "failed to read or commit a Kafka record's crash count");
    None
}
