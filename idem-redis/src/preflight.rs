//! Examines each primary and its replicas for `Engine::preflight`.

mod grades;
mod server;

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use idem_core::Durability;
use idem_core::preflight::Preflight;
use idem_core::store::{Cause, StoreError};

use self::grades::{Primary, Replicas};
use self::server::{Server, query};
use crate::address::Address;
use crate::connection::{Node, Purpose, WaitOutcome};
use crate::error::{RedisCause, RequestError};
use crate::info::text;
use crate::keyspace::Keyspace;
use crate::ready::{SCRATCH_TTL, scratch_key};
use crate::topology::Topology;

/// This is no warning, because services gate on those, and the flush may have hit another database.
const FLUSHED: &str = "This server has run FLUSHDB or FLUSHALL since its statistics were last reset. A flush of idem's \
    database deletes the records, so that duplicates run again. If anything flushes regularly, such as a cache, move it \
    to another database number, or to another server if it uses FLUSHALL or Redis Cluster.";

pub(crate) async fn check(topology: &Topology, keyspace: &Keyspace, level: Durability) -> Result<Preflight, Cause> {
    let nodes = topology.primaries().await.map_err(RedisCause::from)?;
    let primaries = try_join_all(nodes.iter().map(|node| examine(topology, keyspace, node, level))).await;
    let mut preflight = Preflight::new();
    for primary in primaries.map_err(RedisCause::from)? {
        if let WaitOutcome::Unsupported(reason) = primary.trial {
            return Err(StoreError::Config(RedisCause::Setup(primary.located(reason)).into()).into());
        }
        primary.report(level, &mut preflight);
        if ["flushall", "flushdb"].iter().any(|command| primary.server.info.calls(command) > 0) {
            preflight.suggestion = Some(FLUSHED);
        }
    }
    Ok(preflight)
}

async fn examine(
    topology: &Topology,
    keyspace: &Keyspace,
    node: &Node,
    level: Durability,
) -> Result<Primary, RequestError> {
    let key = &scratch_key(topology, keyspace, node)?;
    let mut server = Server::read(node).await?;
    if server.may_be_creating_aof {
        // Only the first AOF rewrite creates the file, and `INFO` does not distinguish it from later rewrites.
        // `WAITAOF` times out during the first rewrite, so a trial write that is fsynced shows that the file exists.
        let fsynced = Durability::Fsynced { timeout: Duration::from_secs(2) };
        server.may_be_creating_aof = trial(topology, key, fsynced).await? != WaitOutcome::Reached;
    }
    let trial = if matches!(level, Durability::Fsynced { .. }) && server.setting("appendfsync") == Some("no") {
        WaitOutcome::Unsupported(
            "Durability::Fsynced cannot be reached with `appendfsync no`; set `appendfsync always`",
        )
    } else {
        match trial(topology, key, level).await? {
            // Try again, because one slow acknowledgement should not keep a service from starting.
            WaitOutcome::TimedOut { .. } => trial(topology, key, level).await?,
            wait => wait,
        }
    };
    // At any level, a call that must not repeat waits for the replicas.
    let rejects_wait = server.lists_replica() && rejects_wait(topology, key).await;
    let hides_candidates = topology.sentinels().is_some() && topology.candidates().is_none();
    let is_standalone = topology.sentinels().is_none() && !topology.is_cluster();
    let bypasses_sentinels = is_standalone && has_sentinels(node).await?;
    let mut members = String::new();
    let replicas = if topology.is_cluster() {
        members.extend(query(&node.connection(Purpose::Calls).await?, &["CLUSTER", "NODES"]).await?.map(text));
        Replicas::Cluster(count_replicas(&members))
    } else if let Some(sentinels) = topology.sentinels() {
        Replicas::Sentinel(sentinels.replicas().await)
    } else {
        Replicas::Unmanaged
    };
    let online = join_all(server.replicas().map(|(address, is_online)| {
        let replica = server.read_replica(node.endpoint().at(&address, find_hostname(&members, &address)));
        async move {
            // A replica can be in sync before its primary lists it as online.
            let replica = replica.await;
            (is_online || replica.is_some()).then_some((address, replica))
        }
    }));
    let online = online.await.into_iter().flatten().collect();
    let address = node.address().filter(|_| topology.is_cluster());
    Ok(Primary { address, server, replicas, online, trial, rejects_wait, hides_candidates, bypasses_sentinels })
}

/// Returns whether sentinels watch `node`. Each of them subscribes to a channel on which they announce themselves.
async fn has_sentinels(node: &Node) -> Result<bool, RequestError> {
    let reply = query(&node.connection(Purpose::Calls).await?, &["PUBSUB", "NUMSUB", "__sentinel__:hello"]).await?;
    let counts = reply.and_then(|reply| redis::from_redis_value::<HashMap<String, u64>>(reply).ok());
    Ok(counts.is_some_and(|counts| counts.values().any(|subscribers| *subscribers > 0)))
}

/// Returns whether the server of `key` denies or lacks `WAIT`.
async fn rejects_wait(topology: &Topology, key: &str) -> bool {
    // Kvrocks rejects a wait for no replicas.
    match trial(topology, key, Durability::Replicated { replicas: 1, timeout: Duration::from_millis(1) }).await {
        Ok(outcome) => matches!(outcome, WaitOutcome::Unsupported(_)),
        Err(error) => error.is_denied(),
    }
}

/// Finds the hostname that a node announces in a reply to `CLUSTER NODES`. It may be needed to verify the node's
/// certificate.
fn find_hostname<'a>(nodes: &'a str, Address { host, port }: &Address) -> Option<&'a str> {
    let (_, rest) = nodes.split_once(&format!(" {host}:{port}@"))?;
    rest.split(' ').next()?.split(',').nth(1).filter(|name| !name.is_empty())
}

/// Counts a node's replicas in its reply to `CLUSTER NODES`, including those that are down.
fn count_replicas(nodes: &str) -> Option<usize> {
    let id = nodes.lines().find(|line| line.contains("myself,"))?.split(' ').next()?;
    Some(nodes.lines().filter(|line| line.split(' ').nth(3) == Some(id)).count())
}

/// Writes a scratch key and waits for it as a call would.
async fn trial(topology: &Topology, key: &str, level: Durability) -> Result<WaitOutcome, RequestError> {
    let mut route = topology.route(key, Purpose::Calls).await?;
    let write = || redis::cmd("SET").arg(key).arg("").arg("PX").arg(SCRATCH_TTL).take();
    let (_, wait) = match level {
        Durability::Acknowledged => (route.send(write).await?, WaitOutcome::Reached),
        _ => route.send_and_wait(write, level).await?,
    };
    route.send(|| redis::cmd("DEL").arg(key).take()).await?;
    Ok(wait)
}
