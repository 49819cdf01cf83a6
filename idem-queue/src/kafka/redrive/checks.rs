//! Finds the mistakes that would make a redrive destroy records or look as if there were nothing to do.

use std::collections::BTreeMap;
use std::sync::Arc;

use rdkafka::ClientContext;
use tokio::runtime::Handle;

use super::backlog::Backlog;
use crate::error::QueueError;
use crate::kafka::inspector::Inspector;
use crate::kafka::route::Route;
use crate::redrive::Selection;

const REMEDY: &str =
    "give the group's consumers a redrive topic that is not compacted (`Kafka::redrive_topic`), and redrive to it";

/// What the selected dead letters would write to one topic.
#[derive(Default)]
struct Copies {
    have_keys: bool,
    have_tombstones: bool,
}

/// Checks the topics that the selected dead letters are copied to, and returns their partition counts.
///
/// A dry run reports a warning wherever a real redrive would fail.
pub(super) fn destinations<C: ClientContext + 'static>(
    inspector: &Inspector<C>,
    route: &Route,
    backlogs: &[Backlog],
    selection: &mut Selection,
    runtime: &Handle,
) -> Result<BTreeMap<Arc<str>, i32>, QueueError> {
    let mut preview = selection.preview();
    let mut topics = BTreeMap::<_, Copies>::new();
    for waiting in backlogs.iter().flat_map(|backlog| backlog.waiting.values()) {
        if preview.select(waiting.letter) {
            let copies = topics.entry(Arc::clone(&waiting.destination)).or_default();
            copies.have_keys |= waiting.has_key;
            copies.have_tombstones |= waiting.has_key && waiting.is_tombstone;
        }
    }
    let mut partition_counts = BTreeMap::new();
    for (topic, copies) in topics {
        // These dead letters name a different redrive topic than this source uses. Their topic may have no consumer
        // anymore, for example if the deploy that introduced it was rolled back.
        if *topic != *route.return_topic() {
            selection.report.warnings.push(format!(
                "some dead letters return to the topic {topic:?}, which their consumer chose; check that the group still \
                 reads it, and name it as the redrive topic"
            ));
        }
        let checked =
            inspector.partitions(&topic).map_err(|error| format!("topic {topic:?}: {error}")).and_then(|count| {
                let is_compacted =
                    if copies.have_keys { runtime.block_on(inspector.is_compacted(&topic)) } else { Some(false) };
                refuse_compaction(&topic, is_compacted, &copies, selection.assumes_not_compacted())?;
                Ok(count)
            });
        match checked {
            Ok(count) => drop(partition_counts.insert(topic, count)),
            Err(refusal) if selection.is_dry_run() => selection.report.warnings.push(refusal),
            Err(refusal) => return Err(QueueError::client(refusal)),
        }
    }
    Ok(partition_counts)
}

/// Fails if `topic` is or may be compacted. On a compacted topic, a copy replaces the newer records of its key for
/// every reader.
fn refuse_compaction(
    topic: &str,
    is_compacted: Option<bool>,
    copies: &Copies,
    assumes_not_compacted: bool,
) -> Result<(), String> {
    let unknown =
        || format!("cannot check that the topic {topic:?} is not compacted, which needs DescribeConfigs on it");
    match is_compacted {
        Some(false) => Ok(()),
        Some(true) => Err(format!("the topic {topic:?} is compacted, so copies would replace newer records; {REMEDY}")),
        None if copies.have_tombstones => {
            Err(format!("{}, and a selected tombstone would delete its key; grant that, or {REMEDY}", unknown()))
        }
        None if assumes_not_compacted => Ok(()),
        None => Err(format!(
            "{}; if it is, copies would replace newer records, so grant that, or check the topic yourself and set \
             `Redrive::assume_not_compacted` (`--ignore-warnings` in the CLI)",
            unknown()
        )),
    }
}

/// Returns a warning if the group has no offsets in the topic, which suggests a misspelled name. Only called if no dead
/// letter names the group.
pub(super) fn group<C: ClientContext + 'static>(inspector: &Inspector<C>, route: &Route) -> Option<String> {
    let Route { group, topic, .. } = route;
    let partitions = match inspector.partitions(topic) {
        Ok(partitions) => partitions,
        Err(error) => return Some(format!("topic {topic:?}: {error}")),
    };
    // Don't warn if the group's offsets cannot be read. The user may be authorized only for `<group>.redrive`, and the
    // fact that the broker allowed access to that group already confirms the spelling of the name.
    let offsets = inspector.for_group(group).and_then(|member| member.committed(topic, partitions)).ok()?;
    let is_unknown = offsets.iter().all(Option::is_none);
    is_unknown.then(|| format!("the group {group:?} has neither dead letters nor offsets in {topic:?}; check its name"))
}
