//! Three nodes without persistence, and the operator that restarts them. A proxy imitates a Kubernetes Service that points
//! to the primary. Its open connections stay where they are when it moves.

use std::thread::sleep;
use std::time::Duration;

use idem::RedisStore;
use test_support::{Cluster, MASTER_NAME, Proxy, RedisServer, Sentinels, expect_within, wait_until};

use crate::servers::{reply, run};

const LIMIT: Duration = Duration::from_mins(2);
/// How long a readiness probe takes to notice a node, and the Service to follow a new primary.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Redis abandons a manual failover of a cluster after five seconds.
const CLUSTER_FAILOVER_LIMIT: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// The store asks the sentinels.
    Sentinels,
    /// Sentinels manage the nodes, but the store connects to the Service.
    OneUrl,
    /// One shard, whose seed is the Service.
    Cluster,
}

/// Whether the hook that moves the primary pauses its writes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Pause,
    NoPause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Addresses {
    Kept,
    New,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The roll also meets the next primary, so it fails over at least twice.
    PrimaryFirst,
    PrimaryLast,
}

pub(super) struct Nodes {
    topology: Topology,
    servers: Vec<RedisServer>,
    /// The index of the primary in `servers`.
    primary: usize,
    sentinels: Vec<RedisServer>,
    service: Proxy,
}

impl Nodes {
    pub(super) fn start(topology: Topology) -> Self {
        let (mut servers, replicas, sentinels) = if topology == Topology::Cluster {
            let Cluster { masters, replicas } = Cluster::start(1, 2).unwrap();
            (masters, replicas, Vec::new())
        } else {
            let Sentinels { primary, replicas, sentinels } = Sentinels::start(2).unwrap();
            (vec![primary], replicas, sentinels)
        };
        for sentinel in &sentinels {
            // Prevents an unplanned failover on a busy machine.
            run(sentinel, &format!("SENTINEL SET {MASTER_NAME} down-after-milliseconds 10000"));
        }
        servers.extend(replicas);
        let service = Proxy::start(servers[0].port()).unwrap();
        Self { topology, servers, primary: 0, sentinels, service }
    }

    pub(super) fn store(&self) -> RedisStore {
        if self.topology == Topology::Sentinels {
            RedisStore::from_sentinels(self.sentinels.iter().map(RedisServer::url), &format!("redis://{MASTER_NAME}"))
        } else {
            RedisStore::from_url(&self.service.url())
        }
        .unwrap()
    }

    /// Restarts each node in turn, as soon as the previous one is ready.
    pub(super) fn roll(&mut self, hook: Hook, addresses: Addresses, order: Order) {
        let mut waiting = vec![0, 1, 2];
        while !waiting.is_empty() {
            let wants_primary = order == Order::PrimaryFirst && waiting.len() > 1;
            let next = waiting.iter().position(|&index| (index == self.primary) == wants_primary);
            let index = waiting.remove(next.unwrap_or(0));
            if index == self.primary {
                self.fail_over(hook);
            }
            self.restart(index, addresses);
            sleep(PROBE_INTERVAL);
        }
    }

    pub(super) fn add(&mut self) {
        self.servers.push(self.start_replica());
    }

    /// Moves the primary to another node, and then the Service.
    pub(super) fn fail_over(&mut self, hook: Hook) {
        self.primary =
            if self.topology == Topology::Cluster { self.fail_over_cluster(hook) } else { self.ask_sentinels(hook) };
        sleep(PROBE_INTERVAL);
        let port = self.servers[self.primary].port();
        self.service.retarget(port);
        // Sentinel needs the old primary to find the nodes that have only just joined it.
        let has_finished = |sentinel| reply(sentinel, "INFO sentinel").contains(&format!("address=127.0.0.1:{port},"));
        expect_within(LIMIT, || self.sentinels.iter().all(has_finished));
    }

    fn replicas(&self) -> impl Iterator<Item = (usize, &RedisServer)> {
        self.servers.iter().enumerate().filter(|(index, _)| *index != self.primary)
    }

    fn ask_sentinels(&self, hook: Hook) -> usize {
        let primary = &self.servers[self.primary];
        let offset = |server| field(server, "master_repl_offset:");
        // Sentinel refuses while its last failover is in progress, or it knows no good replica.
        expect_within(LIMIT, || {
            if hook == Hook::Pause {
                run(primary, "CLIENT PAUSE 15000 WRITE");
                expect_within(LIMIT, || self.replicas().all(|(_, replica)| offset(replica) == offset(primary)));
            }
            let is_accepted = self.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]).is_ok();
            if !is_accepted {
                run(primary, "CLIENT UNPAUSE");
                sleep(PROBE_INTERVAL);
            }
            is_accepted
        });
        let is_primary = |(_, server): &(usize, &RedisServer)| field(server, "role:") == "master";
        let promoted = || self.replicas().find(is_primary).map(|(index, _)| index);
        expect_within(LIMIT, || promoted().is_some());
        promoted().unwrap()
    }

    fn fail_over_cluster(&self, hook: Hook) -> usize {
        let (index, replica) = self.replicas().min_by_key(|(index, _)| *index < self.primary).unwrap();
        let command = if hook == Hook::Pause { "CLUSTER FAILOVER" } else { "CLUSTER FAILOVER FORCE" };
        // Redis can accept the command and then abandon it, as when the primary has only just voted.
        expect_within(LIMIT, || {
            let _ = replica.command(&command.split(' ').collect::<Vec<_>>());
            wait_until(CLUSTER_FAILOVER_LIMIT, || field(replica, "role:") == "master")
        });
        index
    }

    fn restart(&mut self, index: usize, addresses: Addresses) {
        let (server, primary) = (&self.servers[index], &self.servers[self.primary]);
        let cluster_id = (self.topology == Topology::Cluster).then(|| reply(server, "CLUSTER MYID"));
        server.kill().unwrap();
        if addresses == Addresses::New {
            for (_, other) in self.servers.iter().enumerate().filter(|(other, _)| *other != index) {
                if let Some(id) = &cluster_id {
                    expect_within(LIMIT, || other.accepts(&["CLUSTER", "FORGET", id]).is_ok());
                }
            }
            self.servers[index] = self.start_replica();
            return;
        }
        if cluster_id.is_none() {
            server.set_config_file(&replica_config(primary)).unwrap();
        }
        server.restart().unwrap();
        expect_within(LIMIT, || server.is_in_sync());
    }

    fn start_replica(&self) -> RedisServer {
        let primary = &self.servers[self.primary];
        if self.topology == Topology::Cluster {
            return Cluster::start_replica(primary).unwrap();
        }
        let builder = RedisServer::builder().without_aof().option("repl-diskless-sync-delay", "0");
        let replica = builder.config_file(replica_config(primary)).start().unwrap();
        expect_within(LIMIT, || replica.is_in_sync());
        replica
    }
}

fn replica_config(primary: &RedisServer) -> String {
    format!("replicaof 127.0.0.1 {}\n", primary.port())
}

/// Returns a field of `INFO replication`, or an empty string.
fn field(server: &RedisServer, label: &str) -> String {
    server.info("replication").lines().find_map(|line| line.strip_prefix(label)).unwrap_or_default().to_owned()
}
