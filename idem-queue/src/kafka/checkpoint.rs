//! Counts crashes in the metadata of committed offsets, because Kafka has no delivery count.
//!
//! A record whose crashes are counted is called *watched*. Before its handler starts, its offset is committed with the
//! crash count already incremented, so the increment remains if the process dies. When the record is settled, a second
//! commit undoes the increment.
//!
//! That costs two round trips, so normally only a retry and the first record after a partition is assigned are watched,
//! and the next automatic commit erases the metadata. If a partition's new owner still finds metadata, the group may be
//! in a crash loop, so that owner watches every record for a while.
//!
//! A broker handles a connection's requests one at a time, so the checkpoints of all partitions are committed in
//! batches. Otherwise, an assignment of a thousand partitions would wait for three thousand requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use tokio::time::timeout;

use super::batch::Committed;
use super::client::{Client, run_on_thread};
use super::metadata::Checkpoint;
use super::partition_id::PartitionId;
use super::partitions::Receipt;
use crate::history::{History, unix_millis};
use crate::source::Delivery;

const TIMEOUT: Duration = Duration::from_secs(5);
/// One day, which is the default retention. A record that is redelivered later than this runs again.
const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// Restores what the partitions' previous owners committed, and counts each watched delivery as a crash in advance.
pub(super) async fn begin<C: ClientContext + 'static>(
    client: &Arc<Client<C>>,
    deliveries: &mut [Delivery<Receipt>],
    queue: &str,
) {
    let mut checkpoints = read_previous(client, deliveries, queue).await;
    let mut batch = None;
    for delivery in deliveries.iter_mut().filter(|delivery| delivery.receipt.is_watched) {
        // A checkpoint that could not be read may have had a history.
        delivery.may_be_redelivery |= delivery.receipt.opens_assignment && checkpoints.is_none();
        let previous = checkpoints.as_mut().and_then(|checkpoints| checkpoints.remove(&delivery.receipt.partition));
        let mut partitions = client.context().shared.lock();
        partitions.watch(delivery, previous);
        let Delivery { receipt, crashes, history, .. } = &*delivery;
        let checkpoint = Checkpoint { offset: receipt.offset, crashes: crashes.saturating_add(1), history: *history };
        batch = partitions.add_to_batch(receipt, checkpoint).or(batch);
    }
    commit(client, batch).await;
}

/// Reads the committed offsets of the partitions whose assignment one of `deliveries` opens, and returns the checkpoints
/// among them.
async fn read_previous<C: ClientContext + 'static>(
    client: &Arc<Client<C>>,
    deliveries: &[Delivery<Receipt>],
    queue: &str,
) -> Option<HashMap<PartitionId, Checkpoint>> {
    let opening = || deliveries.iter().map(|delivery| &delivery.receipt).filter(|receipt| receipt.opens_assignment);
    opening().next()?;
    let mut list = TopicPartitionList::new();
    for Receipt { partition, .. } in opening() {
        list.add_partition(&partition.topic, partition.index);
    }
    let reading = request(client, move |client| {
        let read = |found: &TopicPartitionListElem<'_>| {
            let Offset::Offset(offset) = found.offset() else { return None };
            Some((PartitionId::new(found.topic(), found.partition()), Checkpoint::parse(offset, found.metadata())))
        };
        Ok(client.committed_offsets(list, TIMEOUT)?.elements().iter().filter_map(read).collect())
    });
    let committed: HashMap<_, _> = reading.await?;
    for receipt in opening().filter(|receipt| !committed.contains_key(&receipt.partition)) {
        warn_if_replaying(receipt, queue);
    }
    Some(committed.into_iter().filter_map(|(partition, checkpoint)| Some((partition, checkpoint?))).collect())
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

/// Commits the result of a delivery if it is watched, or if it has a history.
///
/// The history tells the partition's next owner that the record was handled, even if this process is killed.
pub(super) async fn settle<C: ClientContext + 'static>(client: &Arc<Client<C>>, receipt: &Receipt, result: Checkpoint) {
    if receipt.is_watched || result.history != History::default() {
        let batch = {
            let mut partitions = client.context().shared.lock();
            partitions.set_handover(receipt, result);
            partitions.add_to_batch(receipt, result)
        };
        commit(client, batch).await;
    }
}

/// Stores the checkpoint of a record that has a history. When librdkafka gives up a partition, it commits the stored
/// offset again, which would otherwise erase that history.
pub(super) fn store_history<C: ClientContext + 'static>(client: &Client<C>, receipt: &Receipt, result: Checkpoint) {
    // Hold the lock so that no rebalance can happen between checking ownership and storing the offset.
    let mut partitions = client.context().shared.lock();
    if result.history != History::default()
        && partitions.is_current(receipt)
        && let Err(error) =
            Checkpoint::list([(receipt.partition.clone(), result)]).and_then(|list| client.store_offsets(&list))
    {
        tracing::warn!(%error, "failed to store a Kafka record's history");
    }
}

/// Waits until a batch has been committed. Its first member sends it, once the previous batch has had its reply.
///
/// Commits therefore don't queue up in front of the heartbeats on a slow broker. A batch's timeout starts only when it
/// is sent. Otherwise, a suspect could run before its neighbors' counts are reset, and they would share its crashes.
async fn commit<C: ClientContext + 'static>(client: &Arc<Client<C>>, batch: Option<Committed>) {
    let Some(committed) = batch else { return };
    let shared = &client.context().shared;
    let send = async || {
        let _sending = shared.sending.lock().await;
        let checkpoints = shared.lock().take_batch();
        if !checkpoints.is_empty() {
            request(client, move |client| client.commit(&Checkpoint::list(checkpoints)?, CommitMode::Sync)).await;
        }
    };
    committed.get_or_init(send).await;
}

/// Runs a blocking request. A failed request can lose a crash count or a history, but does not hold up the record.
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
    tracing::warn!(error, "failed to read or commit a Kafka record's crash count and history");
    None
}
