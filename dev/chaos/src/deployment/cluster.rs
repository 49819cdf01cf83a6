//! A Redis Cluster of three shards with one replica each. Clients and replicas reach a node through its proxy.

use std::collections::{BTreeSet, HashMap};
use std::thread;

use rand::RngExt;
use test_support::{Proxy, RedisServer};

use super::{
    Deployment, FAILOVERS, LINK_FAULTS, REDIS_FAULTS, Round, await_replicas, fill_memory, flush_scripts, is_primary,
    link_fault, stop_replication, wait_for,
};
use crate::check::History;
use crate::error::Error;
use crate::fault::{Harm, Kind, OUTAGE, Reach};
use crate::journal::Step;
use crate::service::charge_identity;

const SHARDS: usize = 3;
const SLOTS: usize = 16_384;

pub(crate) struct Cluster {
    /// The proxy of each node, by the node's own port.
    proxies: HashMap<u16, Proxy>,
    /// `masters` and `replicas` are indexed by shard, and are updated after each failover.
    servers: test_support::Cluster,
    slots: [BTreeSet<usize>; SHARDS],
}

impl Cluster {
    pub(crate) fn start() -> Result<Self, Error> {
        let servers = test_support::Cluster::start(SHARDS, SHARDS)?;
        let proxies = servers.nodes().map(|node| Ok((node.port(), Proxy::start(node.port())?)));
        let proxies = proxies.collect::<Result<_, Error>>()?;
        let slots = std::array::from_fn(|shard| (shard * SLOTS / SHARDS..(shard + 1) * SLOTS / SHARDS).collect());
        let mut cluster = Self { proxies, servers, slots };
        cluster.settle()?;
        Ok(cluster)
    }

    fn proxy(&self, node: &RedisServer) -> &Proxy {
        &self.proxies[&node.port()]
    }

    /// Waits until every node knows the address and role of every other, and the replicas have caught up.
    fn settle(&mut self) -> Result<(), Error> {
        for node in self.servers.nodes() {
            node.accepts(&["CONFIG", "SET", "cluster-announce-port", &self.proxy(node).port().to_string()])?;
        }
        for (primary, replica) in self.servers.masters.iter_mut().zip(&mut self.servers.replicas) {
            wait_for("one primary per shard", || is_primary(primary) != is_primary(replica))?;
            if is_primary(replica) {
                std::mem::swap(primary, replica);
            }
        }
        let is_informed = |node: &RedisServer| {
            let view = node.command(&["CLUSTER", "NODES"]).ok().and_then(|reply| reply.text()).unwrap_or_default();
            let knows = |proxy: &Proxy| view.contains(&format!(":{}@", proxy.port()));
            self.proxies.values().all(knows) && view.matches("slave").count() == SHARDS && !view.contains("fail")
        };
        wait_for("agreement of the cluster", || self.servers.nodes().all(is_informed))?;
        self.servers.masters.iter().try_for_each(|primary| await_replicas(primary, 1))
    }

    /// Moves the slots of recent and upcoming keys, since few other slots see a call during the move.
    fn reshard(&mut self, from: usize, next_key: u32) -> Result<Harm, Error> {
        let to = (from + 1) % SHARDS;
        let keys = (next_key.saturating_sub(60)..next_key + 100).filter(|key| key % 2 == 0);
        let busy = keys.map(|key| self.servers.slot_of(&charge_identity(key))).collect::<Result<BTreeSet<_>, _>>()?;
        let moving = &busy & &self.slots[from];
        self.servers.begin_move(moving.iter().copied(), from, to)?;
        thread::sleep(OUTAGE / 2);
        self.servers.end_move(moving.iter().copied(), from, to)?;
        for slot in moving {
            self.slots[from].remove(&slot);
            self.slots[to].insert(slot);
        }
        Ok(Harm::None)
    }
}

impl Deployment for Cluster {
    /// Returns a replica: faults target primaries, and a worker that starts during one needs a reachable seed.
    fn urls(&self, worker: usize) -> Vec<String> {
        vec![self.proxy(&self.servers.replicas[worker % SHARDS]).url()]
    }

    fn faults(&self) -> Vec<Kind> {
        [LINK_FAULTS, REDIS_FAULTS, FAILOVERS, &[Kind::Reshard]].concat()
    }

    fn inject(&mut self, kind: Kind, Round { rng, next_key, probe, .. }: Round<'_>) -> Result<(Reach, Harm), Error> {
        let shard = rng.random_range(0..SHARDS);
        let reach = Reach::Slots(self.slots[shard].clone());
        let primary = &self.servers.masters[shard];
        let replica = &self.servers.replicas[shard];
        let mut await_failover = || wait_for("a cluster failover", || is_primary(replica)).and_then(|()| probe());
        let harm = match kind {
            Kind::KillServer | Kind::LaggingFailover => {
                if kind == Kind::LaggingFailover {
                    stop_replication(primary)?;
                }
                primary.kill()?;
                await_failover()?;
                primary.restart()?;
                Harm::LosesUnreplicated
            }
            Kind::FreezeServer => {
                primary.freeze()?;
                await_failover()?;
                primary.thaw()?;
                Harm::LosesUnreplicated
            }
            Kind::PlannedFailover => {
                // A request is abandoned if the other primaries have voted recently.
                wait_for("a planned failover", || {
                    if replica.accepts(&["CLUSTER", "FAILOVER"]).is_ok() {
                        thread::sleep(OUTAGE / 2);
                    }
                    is_primary(replica)
                })?;
                Harm::Interrupts
            }
            Kind::Reshard => self.reshard(shard, next_key)?,
            Kind::FlushScripts => flush_scripts(primary)?,
            Kind::FullMemory => fill_memory(primary)?,
            _ => link_fault(kind, self.proxy(primary)),
        };
        self.settle()?;
        Ok((reach, harm))
    }

    fn annotate(&self, history: &mut History) -> Result<(), Error> {
        let mut client = self.servers.masters[0].client()?;
        for event in history.keys.values().flatten() {
            if let Step::Effect { identity, .. } | Step::Started { identity, .. } = &event.step {
                // The identity is the hash tag of the record's key.
                let slot = client.call(&["CLUSTER", "KEYSLOT", identity])?.int();
                history.slots.extend(slot.and_then(|slot| Some((event.call.key, usize::try_from(slot).ok()?))));
            }
        }
        Ok(())
    }
}
