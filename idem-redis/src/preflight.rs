//! Collects the settings of each primary for `Engine::preflight`.

mod grades;

use std::collections::HashMap;

use futures_util::future::try_join_all;
use idem_core::Durability;
use idem_core::preflight::Preflight;
use redis::Value;

use self::grades::{Primary, Replicas};
use crate::connection::{Connection, Node, Purpose, Wait};
use crate::error::RequestError;
use crate::info::{Info, text};
use crate::keyspace::Keyspace;
use crate::ready::{SCRATCH_TTL, scratch_key};
use crate::topology::Topology;

pub(crate) async fn check(
    topology: &Topology,
    keyspace: &Keyspace,
    level: Durability,
) -> Result<Preflight, RequestError> {
    let nodes = topology.primaries().await?;
    let mut preflight = Preflight::new();
    for primary in try_join_all(nodes.iter().map(|node| examine(topology, keyspace, node, level))).await? {
        primary.report(level, &mut preflight);
    }
    Ok(preflight)
}

async fn examine(
    topology: &Topology,
    keyspace: &Keyspace,
    node: &Node,
    level: Durability,
) -> Result<Primary, RequestError> {
    let connection = node.connection(Purpose::Calls).await?;
    let (mut info, mut config) = (Info::default(), HashMap::new());
    // Redis 6.2 accepts only one section or setting per command.
    for section in ["memory", "persistence", "replication"] {
        info.0.extend(query(&connection, &["INFO", section]).await?.map(text));
    }
    for setting in ["appendfsync", "no-appendfsync-on-rewrite", "cluster-require-full-coverage"] {
        let reply = query(&connection, &["CONFIG", "GET", setting]).await?;
        config.extend(reply.and_then(|reply| redis::from_redis_value::<HashMap<_, _>>(reply).ok()).unwrap_or_default());
    }
    let replicas = if topology.is_cluster() {
        Replicas::Cluster(query(&connection, &["CLUSTER", "NODES"]).await?.and_then(|nodes| replicas_in(&text(nodes))))
    } else if let Some(sentinels) = topology.sentinels() {
        Replicas::Sentinel(sentinels.replicas().await)
    } else {
        Replicas::Unmanaged
    };
    let trial = trial(topology, &scratch_key(topology, keyspace, node)?, level).await?;
    Ok(Primary { address: node.address().filter(|_| topology.is_cluster()), info, config, replicas, trial })
}

/// Returns `None` if the server denies the command.
async fn query(connection: &Connection, words: &[&str]) -> Result<Option<Value>, RequestError> {
    match connection.send(redis::cmd(words[0]).arg(&words[1..]).take()).await {
        Err(error) if error.is_denied() => Ok(None),
        reply => reply.map(Some),
    }
}

/// Counts a node's replicas in its reply to `CLUSTER NODES`, including those that are down.
fn replicas_in(nodes: &str) -> Option<usize> {
    let id = nodes.lines().find(|line| line.contains("myself,"))?.split(' ').next()?;
    Some(nodes.lines().filter(|line| line.split(' ').nth(3) == Some(id)).count())
}

/// Writes a scratch key and waits for it as a call would.
async fn trial(topology: &Topology, key: &str, level: Durability) -> Result<Wait, RequestError> {
    let mut route = topology.route(key, Purpose::Calls).await?;
    let write = || redis::cmd("SET").arg(key).arg("").arg("PX").arg(SCRATCH_TTL).take();
    let (_, mut wait) = match level {
        Durability::Acknowledged => (route.send(write).await?, Wait::Reached),
        _ => route.send_and_wait(write, level).await?,
    };
    // One slow acknowledgement should not keep a service from starting.
    if wait == Wait::TimedOut {
        (_, wait) = route.send_and_wait(write, level).await?;
    }
    route.send(|| redis::cmd("DEL").arg(key).take()).await?;
    Ok(wait)
}
