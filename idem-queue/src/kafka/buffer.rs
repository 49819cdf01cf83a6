//! The records that a partition has received, and when to stop fetching more.
//!
//! Pausing a partition discards what librdkafka has prefetched, and resuming it takes up to a second. A partition is
//! therefore paused only if it is stuck or has enough work buffered to cover that delay. A partition whose records are
//! handled too quickly for that keeps fetching, into a memory reserve that all partitions share. When the reserve is
//! used up, the poller stops reading, and librdkafka stops fetching once its own prefetch queue is full.
//!
//! A paused partition keeps its records, but they don't count toward the reserve. Otherwise, the poller would stop for
//! a busy partition that has no room to buffer enough work for a pause, and the others would wait behind it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::record::Record;

/// The number of bytes that a partition may buffer without using the shared reserve.
const OWN_BYTES: usize = 2 << 20;
const RESERVE_BYTES: usize = 64 << 20;
/// Once the paused partitions hold this much beyond their own shares, every partition is paused at its own share. This
/// exceeds the reserve, so that one stuck partition does not slow down the others.
const MAX_PAUSED_BYTES: usize = 96 << 20;
/// A partition is paused when its buffered records would take this long to handle, and resumed at half of that time.
const MAX_WORK: Duration = Duration::from_secs(2);
/// A partition is stuck if its first record has not been acknowledged for this long.
const STUCK_AFTER: Duration = Duration::from_millis(500);
/// The number of records over which the pace is averaged.
const PACE_RECORDS: u32 = 32;

#[derive(Default)]
pub(super) struct Buffer {
    /// The first record stays here until it is acknowledged.
    records: VecDeque<(i64, Record)>,
    bytes: usize,
    is_paused: bool,
    /// When the first record reached the front of the buffer.
    front_since: Option<Instant>,
    /// A moving average of how long each record stays at the front of the buffer.
    pace: Duration,
}

impl Buffer {
    pub(super) fn front(&self) -> Option<&(i64, Record)> {
        self.records.front()
    }

    pub(super) fn push(&mut self, offset: i64, record: Record) {
        self.front_since.get_or_insert_with(Instant::now);
        self.bytes += record.size();
        self.records.push_back((offset, record));
    }

    pub(super) fn pop(&mut self) {
        let Some(((_, record), since)) = self.records.pop_front().zip(self.front_since) else { return };
        self.bytes -= record.size();
        self.pace = (self.pace * (PACE_RECORDS - 1) + since.elapsed()) / PACE_RECORDS;
        self.front_since = self.front().map(|_| Instant::now());
    }

    /// Decides whether the partition must be paused, and returns the new state if it has changed.
    pub(super) fn regulate(&mut self, is_crowded: bool) -> Option<bool> {
        let (bytes, work) = if self.is_paused { (OWN_BYTES / 2, MAX_WORK / 2) } else { (OWN_BYTES, MAX_WORK) };
        let must_pause = self.bytes >= bytes && (is_crowded || self.work() > work);
        (std::mem::replace(&mut self.is_paused, must_pause) != must_pause).then_some(must_pause)
    }

    /// Estimates how long the buffered records will take.
    fn work(&self) -> Duration {
        if self.front_since.is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
            return Duration::MAX;
        }
        self.pace.saturating_mul(self.records.len().try_into().unwrap_or(u32::MAX))
    }

    /// Returns the number of bytes beyond the partition's own share.
    fn excess(&self) -> usize {
        self.bytes.saturating_sub(OWN_BYTES)
    }
}

/// The bytes that all buffers hold beyond their own shares. They are counted as they change, because adding them up for
/// each record would take longer with each partition.
#[derive(Default)]
pub(super) struct Reserve {
    fetching: usize,
    paused: usize,
}

impl Reserve {
    /// Applies `change` to `buffer`, and counts what it holds afterwards.
    pub(super) fn update<T>(&mut self, buffer: &mut Buffer, change: impl FnOnce(&mut Buffer) -> T) -> T {
        self.remove(buffer);
        let result = change(buffer);
        *self.total_for(buffer) += buffer.excess();
        result
    }

    pub(super) fn remove(&mut self, buffer: &Buffer) {
        *self.total_for(buffer) -= buffer.excess();
    }

    fn total_for(&mut self, buffer: &Buffer) -> &mut usize {
        if buffer.is_paused { &mut self.paused } else { &mut self.fetching }
    }

    /// Returns whether the poller may read another record, which can belong to any partition that is not paused.
    pub(super) fn has_room(&self) -> bool {
        self.fetching < RESERVE_BYTES
    }

    /// Returns whether the paused partitions hold so much memory that no partition may use the reserve.
    pub(super) fn is_crowded(&self) -> bool {
        self.paused >= MAX_PAUSED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::message::Message;

    fn reserve(buffers: [&Buffer; 2]) -> Reserve {
        let mut reserve = Reserve::default();
        for buffer in buffers {
            *reserve.total_for(buffer) += buffer.excess();
        }
        reserve
    }

    /// Pushes records of 1 MiB until there is no room, and returns their number.
    fn fill(buffer: &mut Buffer, other: &Buffer) -> usize {
        let record = Record::from_message(&Message::new(vec![0; 1 << 20]));
        let before = buffer.records.len();
        while reserve([buffer, other]).has_room() {
            buffer.push(0, record.clone());
            assert_eq!(buffer.regulate(false), None);
        }
        buffer.records.len() - before
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_partition_is_never_paused_and_its_memory_is_bounded() {
        let mut buffer = Buffer::default();
        assert_eq!(fill(&mut buffer, &Buffer::default()), 66);
        for _ in 0..500 {
            advance(Duration::from_millis(10)).await;
            buffer.pop();
            assert_eq!(fill(&mut buffer, &Buffer::default()), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_partition_is_paused_and_leaves_the_reserve_to_the_others() {
        let mut stuck = Buffer::default();
        let mut other = Buffer::default();
        fill(&mut stuck, &other);
        advance(STUCK_AFTER).await;
        assert_eq!(stuck.regulate(false), Some(true));
        assert_eq!(fill(&mut other, &stuck), 66);
        assert!(!reserve([&stuck, &other]).is_crowded());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_partition_is_resumed_before_it_runs_out_of_work() {
        let mut buffer = Buffer::default();
        let mut changes = Vec::new();
        fill(&mut buffer, &Buffer::default());
        while buffer.front().is_some() {
            advance(Duration::from_millis(200)).await;
            buffer.pop();
            changes.extend(buffer.regulate(false).map(|is_paused| (is_paused, buffer.records.len())));
        }
        assert!(matches!(changes[..], [(true, 55..), (false, 5)]), "{changes:?}");
    }
}
