//! Marks dead letters and redriven records with the group that they belong to, since every group on a topic reads all
//! of its records.

use std::iter;
use std::ops::Range;

use super::partitions::Receipt;
use super::publisher::check_topic;
use super::record::{RECIPIENT_HEADER, Record};
use crate::disposition::Reason;
use crate::error::{QueueError, require};
use crate::first_failure;
use crate::message::Message;
use crate::redrive::DeadLetterInfo;
use crate::source::Delivery;

const GROUP_HEADER: &str = "idem-dead-group";
const ORIGIN_HEADER: &str = "idem-dead-origin";
/// Holds the topic that a dead letter is redriven to. Several topics of one group can share a dead-letter partition,
/// which has only one redrive offset. A redrive therefore cannot skip the other topics' dead letters, and has to know
/// where each belongs.
const RETURN_HEADER: &str = "idem-dead-redrive-topic";
/// Holds the range of offsets that a marker record covers, as `<start>..<end>`.
const MARKER_HEADER: &str = "idem-dead-redriven";

/// The group and the topics of a source.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) dead_topic: String,
    pub(super) redrive_topic: Option<String>,
}

impl Route {
    pub(super) fn subscription(&self) -> Vec<&str> {
        iter::once(&*self.topic).chain(self.redrive_topic.as_deref()).collect()
    }

    pub(super) fn check(&self) -> Result<(), QueueError> {
        require(self.dead_topic != self.topic, "the dead-letter topic must differ from the consumed topic")?;
        if let Some(topic) = &self.redrive_topic {
            let is_distinct = *topic != self.topic && *topic != self.dead_topic;
            require(is_distinct, "the redrive topic must differ from the consumed and dead-letter topics")?;
            check_topic(topic)?;
        }
        check_topic(&self.dead_topic)
    }

    pub(super) fn dead_letter(&self, delivery: &Delivery<Receipt>, reason: &Reason) -> Record {
        let Receipt { partition, offset, record, .. } = &delivery.receipt;
        let carried = record.header(first_failure::HEADER).map(str::as_bytes);
        record.clone().with_dead_headers(reason.headers().into_iter().chain([
            (GROUP_HEADER, self.group.clone()),
            (ORIGIN_HEADER, format!("{}/{}/{offset}", partition.topic, partition.index)),
            (RETURN_HEADER, self.return_topic().to_owned()),
            (first_failure::HEADER, first_failure::for_delivery(carried, delivery.history).to_string()),
        ]))
    }

    pub(super) fn redrive_group(&self) -> String {
        format!("{}.redrive", self.group)
    }

    pub(super) fn owns(&self, dead: &Record) -> bool {
        dead.header(GROUP_HEADER).is_none_or(|group| group == self.group)
    }

    pub(super) fn is_named_by(&self, dead: &Record) -> bool {
        dead.header(GROUP_HEADER) == Some(&self.group)
    }

    /// Returns the topic that a dead letter is redriven to.
    pub(super) fn destination<'a>(&'a self, dead: &'a Record) -> &'a str {
        dead.header(RETURN_HEADER).filter(|topic| *topic != self.topic).unwrap_or(self.return_topic())
    }

    /// Returns the record that redrives a dead letter to `topic`.
    pub(super) fn redriven(&self, mut dead: Record, topic: &str, letter: DeadLetterInfo) -> Record {
        // Reuse the original partition, because the record's producer may use another partitioner, as Java clients do
        // by default.
        let origin = dead.header(ORIGIN_HEADER).and_then(|origin| origin.strip_prefix(topic)?.strip_prefix('/'));
        dead.partition = origin.and_then(|origin| origin.split_once('/')?.0.parse().ok());
        let recipient = format!("{topic}/{}", self.group);
        dead.with_dead_headers([
            (RECIPIENT_HEADER, recipient),
            (first_failure::HEADER, letter.first_failure.to_string()),
        ])
    }

    /// Returns a marker record, which says that no dead letter of this group is waiting at these offsets.
    ///
    /// The marker is addressed to the redrive group, so consumers and redrives that don't know about markers skip it.
    /// Markers whose ranges start at the same offset share a key, so compaction keeps only the latest, which has the
    /// widest range.
    pub(super) fn marker(&self, partition: i32, offsets: &Range<i64>) -> Record {
        let group = self.redrive_group();
        let mut marker = Record::from_message(&Message::default().with_key(format!("{group}/{}", offsets.start)));
        marker.partition = Some(partition);
        marker.with_dead_headers([
            (MARKER_HEADER, format!("{}..{}", offsets.start, offsets.end)),
            (RECIPIENT_HEADER, format!("{}/{group}", self.dead_topic)),
            (GROUP_HEADER, group),
        ])
    }

    pub(super) fn read_marker(&self, record: &Record) -> Option<Range<i64>> {
        let (start, end) = record.header(MARKER_HEADER)?.split_once("..")?;
        (record.header(GROUP_HEADER)? == self.redrive_group()).then_some(start.parse().ok()?..end.parse().ok()?)
    }

    /// Returns whether the record was redriven for another group. The header is ignored if an application has forwarded
    /// the record to a different topic.
    pub(super) fn is_for_another_group(&self, receipt: &Receipt) -> bool {
        let recipient = receipt.record.header(RECIPIENT_HEADER).and_then(|recipient| recipient.split_once('/'));
        recipient.is_some_and(|(topic, group)| topic == &*receipt.partition.topic && group != self.group)
    }

    pub(super) fn return_topic(&self) -> &str {
        self.redrive_topic.as_ref().unwrap_or(&self.topic)
    }
}
