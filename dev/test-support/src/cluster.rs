//! A Redis Cluster of private servers.

use std::time::Duration;

use crate::{Error, RedisServer, Reply, expect_within};

/// The number of slots of every cluster.
const SLOTS: usize = 16_384;
/// Nodes gossip a few times a second, so a cluster takes several seconds to form on a busy machine.
const FORMING_LIMIT: Duration = Duration::from_mins(1);
/// How long a primary may be unresponsive before its replica takes over. Tests wait for it.
const NODE_TIMEOUT_MS: &str = "2000";

/// A cluster of private servers, which are killed on drop. The slots are divided evenly among the primaries, in order.
#[derive(Debug)]
pub struct Cluster {
    /// The initial primaries.
    pub masters: Vec<RedisServer>,
    /// The initial replicas, which are assigned to the primaries round-robin.
    pub replicas: Vec<RedisServer>,
}

impl Cluster {
    /// Starts a cluster and waits until every node has the complete slot map. If every primary gets a replica, the
    /// nodes have no AOF.
    ///
    /// # Panics
    ///
    /// If the nodes don't form a cluster within a minute.
    pub fn start(masters: usize, replicas: usize) -> Result<Self, Error> {
        let start = |count| (0..count).map(|_| node(replicas < masters)).collect::<Result<Vec<_>, _>>();
        let cluster = Self { masters: start(masters)?, replicas: start(replicas)? };
        for (at, primary) in cluster.masters.iter().enumerate() {
            let slots = (at * SLOTS / masters..(at + 1) * SLOTS / masters).map(|slot| slot.to_string());
            // Redis 6.2 lacks `ADDSLOTSRANGE`.
            primary
                .accepts(&["CLUSTER".to_owned(), "ADDSLOTS".to_owned()].into_iter().chain(slots).collect::<Vec<_>>())?;
            primary.accepts(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()])?;
        }
        let first = cluster.masters[0].port().to_string();
        for node in cluster.nodes().skip(1) {
            node.accepts(&["CLUSTER", "MEET", "127.0.0.1", &first])?;
        }
        let all_known = format!("cluster_known_nodes:{}", masters + replicas);
        expect_within(FORMING_LIMIT, || cluster.nodes().all(|node| state(node).contains(&all_known)));
        for (at, replica) in cluster.replicas.iter().enumerate() {
            replicate(replica, &cluster.masters[at % masters])?;
        }
        expect_within(FORMING_LIMIT, || cluster.nodes().all(is_ready));
        if replicas > 0 {
            cluster.await_replicas();
        }
        Ok(cluster)
    }

    /// Starts another node, and waits until it replicates `primary`.
    ///
    /// # Panics
    ///
    /// If that takes more than a minute.
    pub fn start_replica(primary: &RedisServer) -> Result<RedisServer, Error> {
        let replica = node(false)?;
        replica.accepts(&["CLUSTER", "MEET", "127.0.0.1", &primary.port().to_string()])?;
        replicate(&replica, primary)?;
        expect_within(FORMING_LIMIT, || replica.is_in_sync());
        Ok(replica)
    }

    /// Returns all nodes, the primaries first.
    pub fn nodes(&self) -> impl Iterator<Item = &RedisServer> {
        self.masters.iter().chain(&self.replicas)
    }

    /// Returns the index of the primary that initially owned the slot of `key`.
    pub fn master_of(&self, key: &str) -> Result<usize, Error> {
        let slot = self.slot_of(key)?;
        Ok((0..self.masters.len()).position(|at| slot < (at + 1) * SLOTS / self.masters.len()).unwrap_or_default())
    }

    /// The slot of `key`.
    pub fn slot_of(&self, key: &str) -> Result<usize, Error> {
        // Any reachable node can compute it.
        let slot = self.nodes().find_map(|node| node.command(&["CLUSTER", "KEYSLOT", key]).ok()?.int());
        slot.and_then(|slot| usize::try_from(slot).ok()).ok_or(Error::NotRunning)
    }

    /// Starts migrating `slots` between two primaries. The source then redirects missing keys with `ASK`.
    pub fn begin_move(&self, slots: impl IntoIterator<Item = usize>, from: usize, to: usize) -> Result<(), Error> {
        let source_id = id(&self.masters[from])?;
        let target_id = id(&self.masters[to])?;
        let mut source = self.masters[from].client()?;
        let mut target = self.masters[to].client()?;
        for slot in slots {
            let slot = slot.to_string();
            target.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source_id])?;
            source.call(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target_id])?;
        }
        Ok(())
    }

    /// Moves the keys of `slots`, and then the slots themselves.
    pub fn end_move(&self, slots: impl IntoIterator<Item = usize>, from: usize, to: usize) -> Result<(), Error> {
        let port = self.masters[to].port().to_string();
        let target_id = id(&self.masters[to])?;
        let mut source = self.masters[from].client()?;
        let mut target = self.masters[to].client()?;
        for slot in slots {
            let slot = slot.to_string();
            while let Reply::Array(keys) = source.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "100"])?
                && !keys.is_empty()
            {
                let keys = keys.iter().filter_map(Reply::text);
                let mut migrate: Vec<String> =
                    ["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS"].map(Into::into).into();
                migrate.extend(keys);
                source.call(&migrate)?;
            }
            target.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &target_id])?;
            source.call(&["CLUSTER", "SETSLOT", &slot, "NODE", &target_id])?;
        }
        Ok(())
    }

    /// Waits until every node lists every replica. They do so only once a replica has replicated something.
    fn await_replicas(&self) {
        expect_within(FORMING_LIMIT, || self.replicas.iter().all(RedisServer::is_in_sync));
        let is_listed = |node: &RedisServer| {
            let slots = node.command(&["CLUSTER", "SLOTS"]);
            let Ok(Reply::Array(ranges)) = slots else { return false };
            // A range consists of its first and last slot, its primary and its replicas.
            let replicas = ranges.iter().map(|range| if let Reply::Array(parts) = range { parts.len() - 3 } else { 0 });
            replicas.sum::<usize>() == self.replicas.len()
        };
        expect_within(FORMING_LIMIT, || {
            for (at, primary) in self.masters.iter().enumerate() {
                // A primary only accepts keys in its own slots, so try several.
                for key in 0..8 * self.masters.len() {
                    let _ = primary.command(&["SET", &format!("{at}:{key}"), "", "PX", "1"]);
                }
            }
            self.nodes().all(is_listed)
        });
    }
}

fn node(has_aof: bool) -> Result<RedisServer, Error> {
    let builder = if has_aof { RedisServer::builder() } else { RedisServer::builder().without_aof() };
    builder
        .option("cluster-enabled", "yes")
        .option("cluster-node-timeout", NODE_TIMEOUT_MS)
        // Losing a primary must affect only its own slots.
        .option("cluster-require-full-coverage", "no")
        .option("cluster-replica-validity-factor", "0")
        .option("repl-diskless-sync-delay", "0")
        .start()
}

fn replicate(replica: &RedisServer, primary: &RedisServer) -> Result<(), Error> {
    let primary = id(primary)?;
    // This fails until the replica has learned that the other node is a primary.
    expect_within(FORMING_LIMIT, || replica.accepts(&["CLUSTER", "REPLICATE", &primary]).is_ok());
    Ok(())
}

fn id(node: &RedisServer) -> Result<String, Error> {
    node.command(&["CLUSTER", "MYID"])?.text().ok_or(Error::NotRunning)
}

/// Whether `node` serves requests and knows the owner of every slot. Because full coverage is not required, a node
/// reports `ok` before it has learned the slots of the other nodes.
fn is_ready(node: &RedisServer) -> bool {
    let state = state(node);
    state.contains("cluster_state:ok") && state.contains(&format!("cluster_slots_assigned:{SLOTS}"))
}

fn state(node: &RedisServer) -> String {
    node.command(&["CLUSTER", "INFO"]).ok().and_then(|info| info.text()).unwrap_or_default()
}
