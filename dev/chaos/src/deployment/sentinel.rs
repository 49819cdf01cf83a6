//! A primary, two replicas and three sentinels. Each data server is known only by the address of its proxy.

use std::thread;

use test_support::{MASTER_NAME, Proxy, RedisServer, Reply};

use super::{
    Deployment, FAILOVERS, LINK_FAULTS, Probe, REDIS_FAULTS, Round, await_replicas, fill_memory, flush_scripts,
    link_fault, partition, stop_replication, wait_for,
};
use crate::error::Error;
use crate::fault::{Harm, Kind, OUTAGE, Reach};

pub(crate) struct Sentinel {
    sentinels: Vec<RedisServer>,
    /// The current primary comes first.
    nodes: [(Proxy, RedisServer); 3],
}

impl Sentinel {
    pub(crate) fn start() -> Result<Self, Error> {
        let mut deployment = Self { sentinels: Vec::new(), nodes: [node()?, node()?, node()?] };
        deployment.replicate()?;
        let config = format!(
            "sentinel monitor {MASTER_NAME} 127.0.0.1 {} 2\n\
             sentinel down-after-milliseconds {MASTER_NAME} 3000\n\
             sentinel failover-timeout {MASTER_NAME} 5000\n",
            deployment.nodes[0].0.port()
        );
        for _ in 0..3 {
            deployment.sentinels.push(RedisServer::builder().config_file(&config).args(["--sentinel"]).start()?);
        }
        deployment.settle()?;
        Ok(deployment)
    }

    /// Attaches the other nodes to the primary. The sentinels would take ten seconds or more to do so.
    fn replicate(&self) -> Result<(), Error> {
        let [(proxy, primary), replicas @ ..] = &self.nodes;
        for (_, replica) in replicas {
            replica.accepts(&["REPLICAOF", "127.0.0.1", &proxy.port().to_string()])?;
        }
        await_replicas(primary, replicas.len())
    }

    /// Returns the index of the node that all sentinels regard as a healthy primary.
    fn agreed_primary(&self) -> Option<usize> {
        let view = |sentinel: &RedisServer| {
            let Ok(Reply::Array(fields)) = sentinel.command(&["SENTINEL", "MASTER", MASTER_NAME]) else { return None };
            let fields: Vec<_> = fields.iter().filter_map(Reply::text).collect();
            let has = |name: &str, value: &str| fields.chunks(2).any(|field| field == [name, value]);
            let is_healthy = has("flags", "master") && has("num-slaves", "2") && has("num-other-sentinels", "2");
            self.nodes.iter().position(|(proxy, _)| is_healthy && has("port", &proxy.port().to_string()))
        };
        self.sentinels.iter().map(view).reduce(|a, b| a.filter(|_| a == b))?
    }

    fn await_failover(&self, probe: Probe<'_>) -> Result<(), Error> {
        wait_for("a Sentinel failover", || self.agreed_primary().is_some_and(|primary| primary != 0))?;
        probe()
    }

    /// Repeats `SENTINEL FAILOVER` until the primary has changed. A sentinel rejects it without an eligible replica,
    /// and abandons it for good after `failover-timeout`, for example if the host stalls.
    fn request_failover(&self) -> Result<(), Error> {
        wait_for("a planned Sentinel failover", || {
            let primary = self.agreed_primary();
            if primary == Some(0) {
                let _ = self.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]);
            }
            primary.is_some_and(|primary| primary != 0)
        })
    }

    /// Waits for a healthy deployment, and returns whether its primary has changed.
    fn settle(&mut self) -> Result<bool, Error> {
        let mut primary = 0;
        wait_for("agreement of the sentinels", || self.agreed_primary().inspect(|&agreed| primary = agreed).is_some())?;
        self.nodes.swap(0, primary);
        self.replicate()?;
        Ok(primary != 0)
    }
}

fn node() -> Result<(Proxy, RedisServer), Error> {
    let proxy = Proxy::start(0)?;
    let builder = RedisServer::builder().without_aof().option("repl-diskless-sync-delay", "0");
    let server = builder.option("replica-announce-port", &proxy.port().to_string()).start()?;
    proxy.retarget(server.port());
    Ok((proxy, server))
}

impl Deployment for Sentinel {
    fn urls(&self, _: usize) -> Vec<String> {
        self.sentinels.iter().map(RedisServer::url).collect()
    }

    fn faults(&self) -> Vec<Kind> {
        [LINK_FAULTS, REDIS_FAULTS, FAILOVERS].concat()
    }

    fn inject(&mut self, kind: Kind, Round { probe, .. }: Round<'_>) -> Result<(Reach, Harm), Error> {
        let (proxy, primary) = &self.nodes[0];
        let mut harm = Harm::LosesUnreplicated;
        match kind {
            Kind::KillServer | Kind::LaggingFailover => {
                if kind == Kind::LaggingFailover {
                    stop_replication(primary)?;
                }
                primary.kill()?;
                self.await_failover(probe)?;
                primary.restart()?;
            }
            Kind::FreezeServer => {
                primary.freeze()?;
                self.await_failover(probe)?;
                primary.thaw()?;
            }
            Kind::Partition => {
                partition(proxy, true);
                self.await_failover(probe)?;
                partition(proxy, false);
            }
            Kind::PlannedFailover => {
                self.request_failover()?;
                probe()?;
                thread::sleep(OUTAGE / 2);
            }
            Kind::FlushScripts => harm = flush_scripts(primary)?,
            Kind::FullMemory => harm = fill_memory(primary)?,
            _ => harm = link_fault(kind, proxy),
        }
        // Link faults also affect the sentinels, which may respond with a failover.
        Ok((Reach::All, if self.settle()? { Harm::LosesUnreplicated } else { harm }))
    }
}
