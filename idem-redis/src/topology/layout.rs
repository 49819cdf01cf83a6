//! Detects whether keys may have moved between servers during a listing.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use futures_util::future::try_join_all;

use super::cluster::{QUERY_PATIENCE, slots_of};
use super::route::Topology;
use super::slots::LAST_SLOT;
use crate::connection::{Node, Purpose};
use crate::error::RequestError;
use crate::info::{field, text};

/// Returns the primaries and a digest that changes when keys move between servers.
///
/// Fails unless these primaries hold all keys: they agree on who the primaries are, each slot has exactly one owner, and no
/// slot is migrating.
pub(crate) async fn layout(topology: &Topology) -> Result<(Vec<Arc<Node>>, u64), RequestError> {
    let primaries = topology.primaries().await?;
    let addresses: Vec<_> = primaries.iter().filter_map(|node| node.address()).collect();
    let mut digest = DefaultHasher::new();
    addresses.hash(&mut digest);
    if !topology.is_cluster() {
        for node in &primaries {
            verify_alone(node).await?;
        }
        return Ok((primaries, digest.finish()));
    }
    let views = primaries.iter().map(|node| async move {
        let slots = slots_of(node).await.map_err(|error| error.of_command("CLUSTER SLOTS"))?;
        Ok::<_, RequestError>((slots, settled_epoch(node).await?))
    });
    let mut owned = Vec::new();
    for ((slots, epoch), address) in try_join_all(views).await?.into_iter().zip(&addresses) {
        if !slots.primaries().into_iter().eq(&addresses) {
            return Err(RequestError::topology_changed());
        }
        epoch.hash(&mut digest);
        // A node is only authoritative for its own slots.
        let own = slots.0.into_iter().filter(|range| range.primary.address == *address);
        owned.extend(own.map(|range| (range.slots, address)));
    }
    owned.sort_by_key(|(slots, _)| *slots.start());
    owned.hash(&mut digest);
    if !owned.into_iter().flat_map(|(slots, _)| slots).eq(0..=LAST_SLOT) {
        return Err(RequestError::topology_changed());
    }
    Ok((primaries, digest.finish()))
}

/// A pool or a Unix socket reaches only one node, so in a cluster that node must be the only primary.
async fn verify_alone(node: &Node) -> Result<(), RequestError> {
    let connection = node.connection(Purpose::Calls).await?;
    if connection.info().mode() != Some("cluster") {
        return Ok(());
    }
    let slots = slots_of(node).await.map_err(|error| error.of_command("CLUSTER SLOTS"))?;
    if connection.info().is_replica() || slots.primaries().len() != 1 {
        return Err(RequestError::Word("MOVED"));
    }
    settled_epoch(node).await.map(drop)
}

/// Returns the node's configuration epoch, which reveals a slot that moved away and back. Fails while a slot is migrating.
async fn settled_epoch(node: &Node) -> Result<Option<String>, RequestError> {
    let [nodes] = node.query([redis::cmd("CLUSTER").arg("NODES").take()], QUERY_PATIENCE).await?;
    match nodes.map(text) {
        Ok(nodes) if nodes.contains("->-") || nodes.contains("-<-") => Err(RequestError::topology_changed()),
        Ok(nodes) => {
            let own = nodes.lines().find(|line| line.contains("myself"));
            Ok(own.and_then(|line| line.split(' ').nth(6)).map(str::to_owned))
        }
        Err(error) if error.is_denied() => {
            // The permission is not needed for a node that has never migrated a key.
            let [stats] = node.query([redis::cmd("INFO").arg("commandstats").take()], QUERY_PATIENCE).await?;
            let never_migrated = stats.is_ok_and(|stats| field(&text(stats), "cmdstat_migrate").is_none());
            if never_migrated { Ok(None) } else { Err(error.of_command("CLUSTER NODES")) }
        }
        Err(error) => Err(error),
    }
}
