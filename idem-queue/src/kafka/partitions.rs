//! Buffers the assigned partitions and hands out one record of each at a time.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::error::KafkaError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::{Batch, Committed};
use super::blockage::Blockage;
use super::buffer::{Buffer, Reserve};
use super::metadata::Checkpoint;
use super::partition_id::PartitionId;
use super::record::Record;
use crate::history::History;
use crate::source::Delivery;

/// How long every record of a partition is watched after its previous owner may have crashed. A record is *watched* if
/// its crashes are counted in the metadata of committed offsets, as the `checkpoint` module describes.
const WATCH_PERIOD: Duration = Duration::from_mins(1);

/// The state shared by the source, the polling task and the rebalance callback.
#[derive(Default)]
pub(super) struct Shared {
    partitions: Mutex<Partitions>,
    /// Signals that a record may be available.
    pub(super) changed: Notify,
    /// Held while a batch of checkpoints is being committed, so that the next one can grow.
    pub(super) sending: tokio::sync::Mutex<()>,
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, Partitions> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Partitions {
    assigned: HashMap<PartitionId, Partition>,
    reserve: Reserve,
    /// The partitions that can deliver a record, by the sequence number of their latest delivery.
    ready: BTreeSet<(u64, PartitionId)>,
    /// The partitions that wait to retry a record, by when they may.
    delayed: BTreeSet<(Instant, PartitionId)>,
    last_sequence: u64,
    batch: Batch,
    /// When the first assignment arrived or, with `group.protocol=consumer`, the cluster first replied.
    pub(super) joined_at: Option<Instant>,
    pub(super) fatal: Option<KafkaError>,
}

#[derive(Default)]
struct Partition {
    buffer: Buffer,
    /// The sequence number of the partition's latest delivery. Numbers are never reused, so a receipt from before a
    /// rebalance does not match, even if the partition was assigned to this consumer again.
    sequence: u64,
    is_busy: bool,
    history: History,
    retry_at: Option<Instant>,
    /// Set while the record at the front of the buffer is being retried, until that record is acknowledged.
    blockage: Option<Blockage>,
    /// The end of the period in which every record is watched. `None` until the assignment's first record is delivered
    /// to a handler.
    watch_until: Option<Instant>,
    /// What to commit if the partition is revoked before a watched record is acknowledged.
    handover: Option<Checkpoint>,
}

/// A record that is being handled.
pub struct Receipt {
    pub(super) partition: PartitionId,
    pub(super) offset: i64,
    pub(super) record: Record,
    /// Whether the previous owner's checkpoint still has to be read.
    pub(super) opens_assignment: bool,
    /// Whether the delivery and its result are committed as checkpoints.
    pub(super) is_watched: bool,
    sequence: u64,
}

impl Partitions {
    /// Buffers a record, and returns whether its partition must now be paused (`true`) or resumed (`false`).
    pub(super) fn push(&mut self, id: &PartitionId, offset: i64, record: Record) -> Option<bool> {
        let partition = self.assigned.entry(id.clone()).or_default();
        // A partition that is busy or delayed still has that record in its buffer.
        if partition.buffer.front().is_none() {
            self.ready.insert((partition.sequence, id.clone()));
        }
        let is_crowded = self.reserve.is_crowded();
        self.reserve.update(&mut partition.buffer, |buffer| {
            buffer.push(offset, record);
            buffer.regulate(is_crowded)
        })
    }

    /// Returns the partitions that must now be paused (`true`) or resumed (`false`). This passes over all of them.
    pub(super) fn regulate(&mut self) -> Vec<(PartitionId, bool)> {
        let is_crowded = self.reserve.is_crowded();
        let mut changes = Vec::new();
        for (id, partition) in &mut self.assigned {
            if let Some(must_pause) = self.reserve.update(&mut partition.buffer, |buffer| buffer.regulate(is_crowded)) {
                changes.push((id.clone(), must_pause));
            }
        }
        changes
    }

    pub(super) fn have_room(&self) -> bool {
        self.reserve.has_room()
    }

    /// Returns whether every record that the partition has received is acknowledged.
    pub(super) fn is_idle(&self, partition: &PartitionId) -> bool {
        self.assigned.get(partition).is_none_or(|partition| partition.buffer.front().is_none())
    }

    /// Removes a revoked partition. A watched record's crash count is incremented before its handler starts, so if the
    /// partition has such a record, this returns the checkpoint that undoes the increment.
    pub(super) fn revoke(&mut self, partition: &PartitionId) -> Option<Checkpoint> {
        let (id, revoked) = self.assigned.remove_entry(partition)?;
        self.reserve.remove(&revoked.buffer);
        // A later commit would overwrite the new owner's offset.
        self.batch.remove(partition);
        match revoked.retry_at {
            Some(at) => self.delayed.remove(&(at, id)),
            None => self.ready.remove(&(revoked.sequence, id)),
        };
        revoked.handover
    }

    /// Drops all partitions without committing, so that unsettled deliveries stay counted as crashes.
    pub(super) fn abandon(&mut self) {
        self.assigned.clear();
        self.reserve = Reserve::default();
        self.ready.clear();
        self.delayed.clear();
        self.batch.clear();
    }

    /// Delivers from the ready partition that was served least recently.
    pub(super) fn deliver(&mut self) -> Option<Delivery<Receipt>> {
        let now = Instant::now();
        while self.delayed.first().is_some_and(|(at, _)| *at <= now) {
            let (_, id) = self.delayed.pop_first()?;
            let partition = self.assigned.get_mut(&id)?;
            partition.retry_at = None;
            self.ready.insert((partition.sequence, id));
        }
        let (_, id) = self.ready.pop_first()?;
        let partition = self.assigned.get_mut(&id)?;
        let (offset, record) = partition.buffer.front()?.clone();
        self.last_sequence += 1;
        partition.sequence = self.last_sequence;
        partition.is_busy = true;
        let opens_assignment = partition.watch_until.is_none();
        // A record stays watched through its retries.
        let is_watched = partition.handover.is_some() || partition.watch_until.is_none_or(|until| now < until);
        let receipt =
            Receipt { partition: id, offset, record, opens_assignment, is_watched, sequence: self.last_sequence };
        let may_be_redelivery = receipt.record.is_redriven();
        Some(Delivery { may_be_redelivery, ..Delivery::new(receipt.record.message(), partition.history, receipt) })
    }

    /// Starts to watch a delivery, given the previous owner's checkpoint if one was just read.
    pub(super) fn watch(&mut self, delivery: &mut Delivery<Receipt>, previous: Option<Checkpoint>) {
        let Some(partition) = current(&mut self.assigned, &delivery.receipt) else { return };
        let offset = delivery.receipt.offset;
        partition.watch_until.get_or_insert(Instant::now() + previous.map_or(Duration::ZERO, |_| WATCH_PERIOD));
        if let Some(previous) = previous.filter(|previous| previous.offset == offset) {
            delivery.crashes = previous.crashes;
            delivery.history = previous.history;
        }
        partition.handover = Some(Checkpoint { offset, crashes: delivery.crashes, history: delivery.history });
    }

    pub(super) fn set_handover(&mut self, receipt: &Receipt, checkpoint: Checkpoint) {
        if let Some(partition) = current(&mut self.assigned, receipt) {
            partition.handover = Some(checkpoint);
        }
    }

    /// Adds a checkpoint to the next commit. Returns `None` if its partition has been revoked since the delivery.
    pub(super) fn add_to_batch(&mut self, receipt: &Receipt, checkpoint: Checkpoint) -> Option<Committed> {
        current(&mut self.assigned, receipt)?;
        Some(self.batch.add(receipt.partition.clone(), checkpoint))
    }

    /// Returns the checkpoints that wait for a commit, and starts a new batch.
    pub(super) fn take_batch(&mut self) -> HashMap<PartitionId, Checkpoint> {
        self.batch.take()
    }

    pub(super) fn is_current(&mut self, receipt: &Receipt) -> bool {
        current(&mut self.assigned, receipt).is_some()
    }

    /// Advances past the record. Returns `false` if its partition has been revoked since the delivery.
    pub(super) fn ack(&mut self, receipt: &Receipt) -> bool {
        let Some(partition) = current(&mut self.assigned, receipt) else { return false };
        self.reserve.update(&mut partition.buffer, Buffer::pop);
        partition.blockage = None;
        partition.is_busy = false;
        partition.history = History::default();
        partition.handover = None;
        if partition.buffer.front().is_some() {
            self.ready.insert((partition.sequence, receipt.partition.clone()));
        }
        true
    }

    pub(super) fn retry(&mut self, delivery: &Delivery<Receipt>, delay: Duration, queue: &str) {
        if let Some(partition) = current(&mut self.assigned, &delivery.receipt) {
            partition.is_busy = false;
            partition.history = delivery.history;
            let Receipt { partition: id, offset, .. } = &delivery.receipt;
            self.delayed.insert((*partition.retry_at.insert(Instant::now() + delay), id.clone()));
            partition.blockage.get_or_insert_with(|| Blockage::new(queue)).warn(queue, &id.topic, id.index, *offset);
        }
    }
}

/// Returns the partition of `receipt`, unless that has been settled or its partition revoked.
fn current<'a>(assigned: &'a mut HashMap<PartitionId, Partition>, receipt: &Receipt) -> Option<&'a mut Partition> {
    let partition = assigned.get_mut(&receipt.partition)?;
    (partition.is_busy && partition.sequence == receipt.sequence).then_some(partition)
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receipt")
            .field("partition", &self.partition)
            .field("offset", &self.offset)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    fn id() -> PartitionId {
        PartitionId::new("q", 3)
    }

    fn record(bytes: usize) -> Record {
        Record::from_message(&Message::new(vec![0; bytes]))
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_when_partitions_get_stuck_one_after_another() {
        let mut partitions = Partitions::default();
        let mebibyte = record(1 << 20);
        let mut buffered = Vec::new();
        for index in 0..5 {
            let mut count = 0;
            let mut must_pause = None;
            while partitions.have_room() && must_pause.is_none() {
                must_pause = partitions.push(&PartitionId::new("q", index), count, mebibyte.clone());
                count += 1;
            }
            buffered.push(count);
            tokio::time::advance(Duration::from_secs(1)).await;
            partitions.regulate();
            assert!(partitions.have_room());
        }
        assert_eq!(buffered, [66, 66, 2, 2, 2]);
    }

    fn deliver_all(partitions: &mut Partitions) -> Vec<Delivery<Receipt>> {
        std::iter::from_fn(|| partitions.deliver()).collect()
    }

    fn indexes(deliveries: &[Delivery<Receipt>]) -> Vec<i32> {
        deliveries.iter().map(|delivery| delivery.receipt.partition.index).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn ready_partitions_take_turns_and_a_retry_waits_for_its_delay() {
        let mut partitions = Partitions::default();
        for (offset, index) in [0, 1, 2, 0, 1].into_iter().enumerate() {
            partitions.push(&PartitionId::new("q", index), offset.try_into().unwrap(), record(1));
        }
        let first = deliver_all(&mut partitions);
        assert_eq!(indexes(&first), [0, 1, 2]);
        partitions.retry(&first[0], Duration::from_secs(1), "q");
        assert!(partitions.ack(&first[2].receipt) && partitions.ack(&first[1].receipt));
        // Neither a new record nor the other partitions make the first one ready.
        partitions.push(&PartitionId::new("q", 0), 9, record(1));
        let second = deliver_all(&mut partitions);
        assert_eq!(indexes(&second), [1]);

        partitions.push(&PartitionId::new("q", 2), 9, record(1));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(indexes(&deliver_all(&mut partitions)), [0, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revoked_partition_leaves_no_turn_and_no_memory_behind() {
        for is_delayed in [false, true] {
            let mut partitions = Partitions::default();
            partitions.push(&id(), 0, record(70 << 20));
            if is_delayed {
                let delivery = partitions.deliver().unwrap();
                partitions.retry(&delivery, Duration::ZERO, "q");
            }
            assert!(!partitions.have_room());
            partitions.revoke(&id());
            assert!(partitions.have_room() && partitions.ready.is_empty() && partitions.delayed.is_empty());
        }
    }

    #[test]
    fn a_checkpoint_is_not_committed_once_its_partition_is_given_up() {
        let revoke = |partitions: &mut Partitions| _ = partitions.revoke(&id());
        for (give_up, left) in [(revoke as fn(&mut _), 1), (Partitions::abandon, 0)] {
            let mut partitions = Partitions::default();
            for partition in [id(), PartitionId::new("q", 4)] {
                partitions.push(&partition, 0, record(1));
            }
            let deliveries = deliver_all(&mut partitions);
            for delivery in &deliveries {
                assert!(partitions.add_to_batch(&delivery.receipt, Checkpoint::default()).is_some());
            }
            give_up(&mut partitions);
            assert!(partitions.add_to_batch(&deliveries[0].receipt, Checkpoint::default()).is_none());
            assert_eq!(partitions.take_batch().len(), left);
        }
    }

    #[test]
    fn a_late_result_is_ignored_even_if_the_partition_is_assigned_again() {
        let mut partitions = Partitions::default();
        partitions.push(&id(), 7, record(1));
        let late = partitions.deliver().unwrap();
        partitions.revoke(&id());
        partitions.push(&id(), 5, record(1));
        let current = partitions.deliver().unwrap();
        assert!(!partitions.ack(&late.receipt));
        partitions.retry(&late, Duration::ZERO, "q");
        assert!(partitions.deliver().is_none());
        assert!(partitions.ack(&current.receipt));
    }
}
