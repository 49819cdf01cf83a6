//! Reads the dead-letter topic from the redrive group's offsets to its current end.

use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Message, Offset, TopicPartitionList};

use super::poller::{is_access_error, is_fatal};
use super::record::Record;
use super::route::Route;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Passes up to `limit` of the group's records to `republish`, and commits each one for which it returns `true`.
/// Blocks the thread.
pub(super) fn drain<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    route: &Route,
    limit: usize,
    republish: impl Fn(String, Record) -> bool,
) -> KafkaResult<usize> {
    let topic = &*route.dead_topic;
    // Serve the OAuth callback, without which the client cannot connect.
    let _ = client.poll(Duration::from_millis(100));
    let mut ends = Vec::new();
    for found in client.fetch_metadata(Some(topic), TIMEOUT)?.topics() {
        if let Some(error) = found.error() {
            return Err(KafkaError::MetadataFetch(error.into()));
        }
        for partition in found.partitions() {
            ends.push((partition.id(), client.fetch_watermarks(topic, partition.id(), TIMEOUT)?.1));
        }
    }
    let mut moved = 0;
    for (partition, end) in ends.into_iter().filter(|(_, end)| *end > 0) {
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset(topic, partition, Offset::Stored)?;
        client.assign(&assignment)?;
        let mut last_progress = Instant::now();
        let mut skipped = None;
        while moved < limit {
            match client.poll(Duration::from_millis(100)) {
                Some(Ok(record)) if record.offset() < end => {
                    if let Some((destination, copy)) = route.redriven(Record::read(&record)) {
                        if !republish(destination, copy) {
                            return Ok(moved);
                        }
                        client.commit_message(&record, CommitMode::Sync)?;
                        (moved, skipped) = (moved + 1, None);
                    } else {
                        skipped = Some(record);
                    }
                    last_progress = Instant::now();
                }
                Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => break,
                Some(Err(error)) if is_fatal(&error) || is_access_error(&error) => return Err(error),
                _ if last_progress.elapsed() > TIMEOUT => {
                    return Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut));
                }
                _ => {}
            }
        }
        if let Some(record) = skipped {
            client.commit_message(&record, CommitMode::Sync)?;
        }
    }
    Ok(moved)
}
