//! Hash slots, and the slot map as a node reports it.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use crc::{CRC_16_XMODEM, Crc};
use redis::Value;

use crate::address::Address;
use crate::info::text;

pub(super) const LAST_SLOT: u16 = 16_383;

/// Returns the slot of one of idem's keys, whose hash tags are never empty.
pub(super) fn slot(key: &str) -> u16 {
    static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map_or(key, |(tag, _)| tag);
    CRC.checksum(tag.as_bytes()) & LAST_SLOT
}

/// Slot ranges in ascending order.
#[derive(Clone, Default)]
pub(super) struct Slots(pub(super) Vec<Range>);

#[derive(Clone)]
pub(super) struct Range {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) primary: Member,
    pub(super) replicas: Vec<Member>,
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) address: Address,
    pub(super) hostname: Option<String>,
    id: String,
}

impl Slots {
    /// A map in which one primary owns every slot.
    pub(super) fn single(address: Address) -> Self {
        let primary = Member { address, hostname: None, id: String::new() };
        Self(vec![Range { slots: 0..=LAST_SLOT, primary, replicas: Vec::new() }])
    }

    /// Parses the reply to `CLUSTER SLOTS` from the node at `source`, and skips nodes without a usable address.
    pub(super) fn parse(reply: &Value, source: Option<&Address>) -> Self {
        let host = source.map_or("", |source| &source.host);
        let ranges = reply.as_sequence().unwrap_or_default().iter().filter_map(|range| {
            let [Value::Int(first), Value::Int(last), primary, replicas @ ..] = range.as_sequence()? else {
                return None;
            };
            Some(Range {
                slots: u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?,
                primary: Member::parse(primary, host)?,
                replicas: replicas.iter().filter_map(|replica| Member::parse(replica, host)).collect(),
            })
        });
        let mut ranges: Vec<_> = ranges.collect();
        ranges.sort_by_key(|range| *range.slots.start());
        Self(ranges)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.0.iter().flat_map(|range| std::iter::once(&range.primary).chain(&range.replicas))
    }

    pub(super) fn primaries(&self) -> BTreeSet<&Address> {
        self.0.iter().map(|range| &range.primary.address).collect()
    }

    /// Whether both maps describe the same cluster.
    pub(super) fn shares_node_with(&self, other: &Self) -> bool {
        let ids: BTreeSet<_> = self.members().map(|member| &member.id).collect();
        other.members().any(|member| ids.contains(&member.id))
    }

    /// Returns each primary that `next` replaces, with its successor. Slots that move between primaries don't count.
    pub(super) fn replaced_in(&self, next: &Self) -> BTreeSet<(Address, Address)> {
        let old_primaries = self.primaries();
        let new_primaries = next.primaries();
        let orphaned = self.0.iter().filter(|range| !new_primaries.contains(&range.primary.address));
        let replaced = orphaned.filter_map(|range| {
            let new = &next.0.iter().find(|new| new.slots.contains(range.slots.start()))?.primary.address;
            (!old_primaries.contains(new)).then(|| (range.primary.address.clone(), new.clone()))
        });
        replaced.collect()
    }
}

impl Member {
    fn parse(node: &Value, source_host: &str) -> Option<Self> {
        let [host, Value::Int(port), rest @ ..] = node.as_sequence()? else { return None };
        let metadata = rest.get(1).and_then(|metadata| redis::from_redis_value(metadata.clone()).ok());
        let mut metadata: HashMap<String, String> = metadata.unwrap_or_default();
        let host = match text(host.clone()).as_str() {
            "" => source_host.to_owned(),
            // The cluster is configured to announce hostnames, but this node has none. Use its IP address, because it
            // need not be on the same host as the node that replied.
            "?" => metadata.remove("ip")?,
            host => host.to_owned(),
        };
        Some(Self {
            address: Address { host, port: u16::try_from(*port).ok()? },
            hostname: metadata.remove("hostname").filter(|name| !name.is_empty()),
            id: rest.first().cloned().map_or_default(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_that_of_the_hash_tag() {
        // The values of `CLUSTER KEYSLOT`.
        assert_eq!(slot("123456789"), 12_739);
        assert_eq!(slot("idem:{123456789}"), 12_739);
        assert_eq!(slot(""), 0);
    }

    #[test]
    fn only_an_empty_host_means_the_node_that_sent_the_slot_map() {
        let text = |text: &str| Value::BulkString(text.into());
        let host = |host, metadata| {
            let node = Value::Array(vec![host, Value::Int(7), text("id"), Value::Array(metadata)]);
            Member::parse(&node, "here").map(|member| member.address.host)
        };
        assert_eq!(host(text("there"), vec![]).unwrap(), "there");
        assert_eq!(host(text(""), vec![]).unwrap(), "here");
        assert_eq!(host(Value::Nil, vec![]).unwrap(), "here");
        assert_eq!(host(text("?"), vec![text("ip"), text("127.0.0.2")]).unwrap(), "127.0.0.2");
        assert_eq!(host(text("?"), vec![]), None);
    }
}
