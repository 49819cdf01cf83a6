//! Detects whether keys may have moved between servers during a listing.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, LazyLock};

use futures_util::future::try_join_all;

use super::cluster::{QUERY_TIMEOUT, fetch_slots};
use super::route::Topology;
use super::slots::{LAST_SLOT, Range, slot};
use crate::connection::{Node, Purpose};
use crate::error::RequestError;
use crate::info::{field, text};
use crate::keyspace::Keyspace;

/// How many slots are probed in one pipeline, which delays calls by a few milliseconds.
const PROBES_PER_PIPELINE: usize = 8192;

/// For each slot, a number that hashes to it. `probe_slots` uses these as the hash tags of keys that must not exist. No
/// record has such a key, because no identity is a bare number.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; usize::from(LAST_SLOT) + 1];
    for number in 0..110_000_u32 {
        tags[usize::from(slot(&number.to_string()))] = number;
    }
    tags
});

/// Returns the primaries and a digest that changes when keys move between servers.
///
/// Fails unless these primaries hold all keys: they agree on who the primaries are, each slot has exactly one owner,
/// and no slot is migrating.
pub(crate) async fn layout(topology: &Topology, keyspace: &Keyspace) -> Result<(Vec<Arc<Node>>, u64), RequestError> {
    let primaries = topology.primaries().await?;
    let addresses: Vec<_> = primaries.iter().filter_map(|node| node.address()).collect();
    let mut digest = DefaultHasher::new();
    addresses.hash(&mut digest);
    if !topology.is_cluster() {
        for node in &primaries {
            verify_sole_primary(node, keyspace).await?;
        }
        return Ok((primaries, digest.finish()));
    }
    let addresses = &addresses;
    let views = primaries.iter().zip(addresses).map(|(node, address)| async move {
        let mut slots = fetch_slots(node).await?;
        if !slots.primaries().into_iter().eq(addresses) {
            return Err(RequestError::topology_changed());
        }
        // A node is only authoritative for its own slots.
        slots.0.retain(|range| range.primary.address == *address);
        Ok((migration_marker(node, &slots.0, keyspace).await?, slots))
    });
    let mut owned = Vec::new();
    for (marker, slots) in try_join_all(views).await? {
        marker.hash(&mut digest);
        owned.extend(slots.0.into_iter().map(|range| (range.slots, range.primary.address)));
    }
    owned.sort_by_key(|(slots, _)| *slots.start());
    owned.hash(&mut digest);
    if !owned.into_iter().flat_map(|(slots, _)| slots).eq(0..=LAST_SLOT) {
        return Err(RequestError::topology_changed());
    }
    Ok((primaries, digest.finish()))
}

/// Checks that `node` is the only primary if it belongs to a cluster, because a pool or a Unix socket can reach no
/// other node.
async fn verify_sole_primary(node: &Node, keyspace: &Keyspace) -> Result<(), RequestError> {
    let connection = node.connection(Purpose::Calls).await?;
    if connection.info().mode() != Some("cluster") {
        return Ok(());
    }
    let slots = fetch_slots(node).await?;
    if connection.info().is_replica() || slots.primaries().len() != 1 {
        return Err(RequestError::Code("MOVED"));
    }
    migration_marker(node, &slots.0, keyspace).await.map(drop)
}

/// Returns a value that changes after a slot migration, even if the slot has since moved back. This is the node's
/// configuration epoch or, if `CLUSTER NODES` is denied, its `MIGRATE` statistics. Fails while a slot is migrating.
async fn migration_marker(node: &Node, own: &[Range], keyspace: &Keyspace) -> Result<Option<String>, RequestError> {
    let [nodes] = node.query([redis::cmd("CLUSTER").arg("NODES").take()], QUERY_TIMEOUT).await?;
    match nodes.map(text) {
        Ok(nodes) if nodes.contains("->-") || nodes.contains("-<-") => Err(RequestError::topology_changed()),
        Ok(nodes) => {
            let myself = nodes.lines().find(|line| line.contains("myself"));
            Ok(myself.and_then(|line| line.split(' ').nth(6)).map(str::to_owned))
        }
        Err(error) if error.is_denied() => {
            let [stats] = node.query([redis::cmd("INFO").arg("commandstats").take()], QUERY_TIMEOUT).await?;
            probe_slots(node, own, keyspace).await?;
            Ok(field(&stats.map_or_default(text), "cmdstat_migrate").map(str::to_owned))
        }
        Err(error) => Err(error),
    }
}

/// Detects a migration without `CLUSTER NODES`, by requesting a nonexistent key in each slot. A node that is migrating
/// a slot away redirects requests for the keys that it lacks.
async fn probe_slots(node: &Node, ranges: &[Range], keyspace: &Keyspace) -> Result<(), RequestError> {
    let connection = node.connection(Purpose::Calls).await?;
    let slots: Vec<_> = ranges.iter().flat_map(|range| range.slots.clone()).collect();
    for slots in slots.chunks(PROBES_PER_PIPELINE) {
        let tags = slots.iter().filter_map(|slot| TAGS.get(usize::from(*slot)));
        let probes: Vec<_> =
            tags.map(|tag| redis::cmd("PTTL").arg(keyspace.key_with_tag(&tag.to_string())).take()).collect();
        match connection.send_all(probes).await.into_iter().find_map(Result::err) {
            Some(RequestError::Redirected(_)) => return Err(RequestError::topology_changed()),
            Some(error) => return Err(error.with_command("PTTL")),
            None => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        assert!(TAGS.iter().map(|tag| slot(&tag.to_string())).eq(0..=LAST_SLOT));
    }
}
