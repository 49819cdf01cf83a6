//! Addresses dead letters and redriven records, since every group on a topic reads all of its records.

use std::iter;

use super::partitions::Receipt;
use super::publisher::check_topic;
use super::record::{RECIPIENT_HEADER, Record};
use crate::disposition::Reason;
use crate::error::{QueueError, require};

const GROUP_HEADER: &str = "idem-dead-group";
const ORIGIN_HEADER: &str = "idem-dead-origin";
/// A group has one redrive offset per dead-letter partition, even if several of its topics share that partition. A
/// redrive therefore cannot skip the dead letters of those topics, and has to know where they belong.
const RETURN_HEADER: &str = "idem-dead-redrive-topic";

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

    pub(super) fn dead_letter(&self, receipt: &Receipt, reason: &Reason) -> Record {
        let Receipt { partition, offset, record, .. } = receipt;
        record.clone().with_dead_headers(reason.headers().into_iter().chain([
            (GROUP_HEADER, self.group.clone()),
            (ORIGIN_HEADER, format!("{}/{}/{offset}", partition.topic, partition.index)),
            (RETURN_HEADER, self.return_topic().to_owned()),
        ]))
    }

    /// Returns the topic and the record that redrive a dead letter, or `None` if it belongs to another group.
    pub(super) fn redriven(&self, dead: Record) -> Option<(String, Record)> {
        if dead.header(GROUP_HEADER).is_some_and(|group| group != self.group) {
            return None;
        }
        let named = dead.header(RETURN_HEADER).filter(|topic| *topic != self.topic);
        let topic = named.unwrap_or(self.return_topic()).to_owned();
        let recipient = format!("{topic}/{}", self.group);
        Some((topic, dead.with_dead_headers([(RECIPIENT_HEADER, recipient)])))
    }

    /// A header that an application has forwarded to a different topic does not apply there.
    pub(super) fn is_for_another_group(&self, receipt: &Receipt) -> bool {
        let recipient = receipt.record.header(RECIPIENT_HEADER).and_then(|recipient| recipient.split_once('/'));
        recipient.is_some_and(|(topic, group)| topic == &*receipt.partition.topic && group != self.group)
    }

    fn return_topic(&self) -> &str {
        self.redrive_topic.as_ref().unwrap_or(&self.topic)
    }
}
