//! The dead letters that are waiting in one partition.
//!
//! A dead letter cannot be removed from its topic, so the redrive has to remember what it has copied. The offset of the
//! group `<group.id>.redrive` points at the first dead letter that is still waiting. That is not enough, because later
//! dead letters may already have been copied, and Kafka expires the offset of an idle group. Copies are therefore
//! followed by *markers* in the dead letters' partition, each of which names a range of offsets where nothing is
//! waiting.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rdkafka::Message as _;
use rdkafka::message::BorrowedMessage;

use crate::disposition::Reason;
use crate::first_failure;
use crate::kafka::record::Record;
use crate::kafka::route::Route;
use crate::redrive::DeadLetterInfo;

pub(super) struct Waiting {
    pub(super) letter: DeadLetterInfo,
    pub(super) destination: Arc<str>,
    pub(super) has_key: bool,
    pub(super) is_tombstone: bool,
}

#[derive(Default)]
pub(super) struct Backlog {
    pub(super) partition: i32,
    /// The offsets that have been read.
    read: Option<Range<i64>>,
    pub(super) waiting: BTreeMap<i64, Waiting>,
    /// Whether any dead letter has this group in its header, including those that were already redriven.
    pub(super) names_group: bool,
}

impl Backlog {
    pub(super) fn new(partition: i32) -> Self {
        Self { partition, ..Self::default() }
    }

    /// Applies the partition's next record. A marker always follows the dead letters that it covers.
    pub(super) fn read(&mut self, received: &BorrowedMessage<'_>, route: &Route) {
        let offset = received.offset();
        let record = Record::read_without_payload(received);
        self.read.get_or_insert(offset..offset).end = offset + 1;
        self.names_group |= route.is_named_by(&record);
        if let Some(covered) = route.read_marker(&record).filter(|covered| !covered.is_empty()) {
            while let Some((&offset, _)) = self.waiting.range(covered.clone()).next() {
                self.waiting.remove(&offset);
            }
        } else if route.owns(&record) {
            let header = |name| record.header(name).map(str::as_bytes);
            let failed_at = first_failure::for_dead_letter(header(first_failure::HEADER), record.timestamp);
            let topic = route.destination(&record);
            let previous = self.waiting.values().next_back().map(|last| &last.destination);
            let waiting = Waiting {
                letter: DeadLetterInfo::new(header(Reason::HEADER), failed_at),
                destination: previous.filter(|known| ***known == *topic).map_or_else(|| topic.into(), Arc::clone),
                has_key: record.key.is_some(),
                is_tombstone: received.payload().is_none(),
            };
            self.waiting.insert(offset, waiting);
        }
    }

    /// Returns the offsets from the first waiting dead letter to the last.
    pub(super) fn span(&self) -> Option<Range<i64>> {
        Some(*self.waiting.keys().next()?..self.waiting.keys().next_back()? + 1)
    }

    /// Removes the dead letters at these ascending offsets, and returns the offset ranges to write markers for. Each
    /// range starts just after the previous dead letter that is still waiting, or at zero.
    pub(super) fn remove(&mut self, copied: &[i64]) -> Vec<Range<i64>> {
        let mut ends = BTreeMap::new();
        for offset in copied {
            self.waiting.remove(offset);
            ends.insert(self.waiting.range(..offset).next_back().map_or(0, |(before, _)| before + 1), offset + 1);
        }
        ends.into_iter().map(|(start, end)| start..end).collect()
    }

    /// Returns the offset at which the next redrive can start, or `None` if it has not advanced.
    pub(super) fn position(&self) -> Option<i64> {
        let read = self.read.as_ref()?;
        Some(self.waiting.keys().next().copied().unwrap_or(read.end)).filter(|position| *position > read.start)
    }
}
