//! Buffers the assigned partitions and hands out one record of each at a time.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::error::KafkaError;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::record::Record;
use crate::history::History;
use crate::source::Delivery;

/// A partition is paused at this size and resumed at half of it. Pausing discards what librdkafka has prefetched, so a
/// much smaller buffer would fetch most records several times.
const BUFFER_BYTES: usize = 2 << 20;

/// The state shared by the source, the polling task and the rebalance callback.
#[derive(Default)]
pub(super) struct Shared {
    partitions: Mutex<Partitions>,
    /// Signals that a record may be available.
    pub(super) changed: Notify,
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, Partitions> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct Partitions {
    assigned: HashMap<i32, Partition>,
    last_ticket: u64,
    pub(super) fatal: Option<KafkaError>,
}

#[derive(Default)]
struct Partition {
    /// The first record stays here until it is acknowledged.
    records: VecDeque<(i64, Record)>,
    bytes: usize,
    is_paused: bool,
    /// Identifies the latest delivery. A result from before a rebalance never matches it.
    ticket: u64,
    is_busy: bool,
    history: History,
    retry_at: Option<Instant>,
}

/// A record that is being handled.
pub struct Receipt {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) record: Record,
    ticket: u64,
}

impl Partitions {
    /// Buffers a record and returns whether its partition must now be paused.
    pub(super) fn push(&mut self, partition: i32, offset: i64, record: Record) -> bool {
        let partition = self.assigned.entry(partition).or_default();
        partition.bytes += record.size();
        partition.records.push_back((offset, record));
        let must_pause = !partition.is_paused && partition.bytes >= BUFFER_BYTES;
        partition.is_paused |= must_pause;
        must_pause
    }

    /// Returns the paused partitions that have room again, and marks them as resumed.
    pub(super) fn take_resumable(&mut self) -> Vec<i32> {
        let mut resumable = Vec::new();
        for (&id, partition) in &mut self.assigned {
            if partition.is_paused && partition.bytes <= BUFFER_BYTES / 2 {
                partition.is_paused = false;
                resumable.push(id);
            }
        }
        resumable
    }

    pub(super) fn revoke(&mut self, partition: i32) {
        self.assigned.remove(&partition);
    }

    /// Delivers from the ready partition that was served least recently.
    pub(super) fn deliver(&mut self) -> Option<Delivery<Receipt>> {
        let now = Instant::now();
        let ready = self.assigned.iter_mut().filter(|(_, partition)| {
            !partition.is_busy && !partition.records.is_empty() && partition.retry_at.is_none_or(|at| at <= now)
        });
        let (&id, partition) = ready.min_by_key(|(_, partition)| partition.ticket)?;
        let (offset, record) = partition.records.front()?.clone();
        self.last_ticket += 1;
        (partition.ticket, partition.is_busy, partition.retry_at) = (self.last_ticket, true, None);
        let receipt = Receipt { partition: id, offset, record, ticket: self.last_ticket };
        Some(Delivery::new(receipt.record.message(), partition.history, receipt))
    }

    pub(super) fn is_current(&mut self, receipt: &Receipt) -> bool {
        self.current(receipt).is_some()
    }

    /// Advances past the record. Returns `false` if its partition has been revoked since the delivery.
    pub(super) fn ack(&mut self, receipt: &Receipt) -> bool {
        let Some(partition) = self.current(receipt) else { return false };
        partition.records.pop_front();
        partition.bytes -= receipt.record.size();
        (partition.is_busy, partition.history) = (false, History::default());
        true
    }

    pub(super) fn retry(&mut self, delivery: &Delivery<Receipt>, delay: Duration) {
        if let Some(partition) = self.current(&delivery.receipt) {
            (partition.is_busy, partition.history) = (false, delivery.history);
            partition.retry_at = Some(Instant::now() + delay);
        }
    }

    fn current(&mut self, receipt: &Receipt) -> Option<&mut Partition> {
        let partition = self.assigned.get_mut(&receipt.partition)?;
        (partition.is_busy && partition.ticket == receipt.ticket).then_some(partition)
    }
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

    fn record(bytes: usize) -> Record {
        Record::from_message(&Message::new(vec![0; bytes]))
    }

    #[test]
    fn a_late_result_is_ignored_even_if_the_partition_is_assigned_again() {
        let mut partitions = Partitions::default();
        partitions.push(0, 7, record(1));
        let late = partitions.deliver().unwrap();
        partitions.revoke(0);
        partitions.push(0, 5, record(1));
        let current = partitions.deliver().unwrap();
        assert!(!partitions.ack(&late.receipt));
        partitions.retry(&late, Duration::ZERO);
        assert!(partitions.deliver().is_none());
        assert!(partitions.ack(&current.receipt));
    }

    #[test]
    fn a_full_partition_is_paused_until_it_drains() {
        let mut partitions = Partitions::default();
        assert!(partitions.push(3, 0, record(BUFFER_BYTES)));
        let delivery = partitions.deliver().unwrap();
        assert!(partitions.take_resumable().is_empty());
        partitions.ack(&delivery.receipt);
        assert_eq!(partitions.take_resumable(), [3]);
    }
}
