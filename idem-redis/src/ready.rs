//! Checks that every primary accepts every command that calls need.

use std::time::Duration;

use futures_util::future::join_all;
use redis::Script;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::{Connection, MAX_BACKOFF, Node, Purpose};
use crate::error::{RedisCause, RequestError};
use crate::keyspace::Keyspace;
use crate::topology::Topology;

const SCRIPT: &str = "return redis.call('GET', KEYS[1])";

/// The TTL of the scratch key in milliseconds, in case the check ends before it deletes the key.
pub(crate) const SCRATCH_TTL: &str = "10000";

/// How many scratch keys to try in search of a key that hashes to a given primary. This is enough even if that primary
/// owns a single slot.
const CANDIDATES: u32 = 1 << 18;

/// When a retry gives up. The engine waits ten seconds, and its own error would not name the server.
const RETRY_LIMIT: Duration = Duration::from_millis(9500);

pub(crate) async fn check(topology: &Topology, keyspace: &Keyspace) -> Result<(), RequestError> {
    let deadline = Instant::now() + RETRY_LIMIT;
    match check_all(topology, keyspace).await {
        // Retry once, because existing connections may have been closed while they were idle.
        Err(RequestError::Ambiguous(_)) => check_all(topology, keyspace).await,
        // A single lost DNS query takes five seconds. Until its backoff ends, a node would only repeat the error.
        Err(error) if error.is_connect_timeout() => {
            sleep(MAX_BACKOFF).await;
            timeout_at(deadline, check_all(topology, keyspace)).await.unwrap_or(Err(error))
        }
        checked => checked,
    }
}

async fn check_all(topology: &Topology, keyspace: &Keyspace) -> Result<(), RequestError> {
    let primaries = topology.primaries().await?;
    join_all(primaries.iter().map(|node| check_node(topology, keyspace, node))).await.into_iter().collect()
}

async fn check_node(topology: &Topology, keyspace: &Keyspace, node: &Node) -> Result<(), RequestError> {
    let connection = match node.connection(Purpose::Calls).await {
        Ok(connection) => connection,
        Err(error) => return Err(node.explain(error).await),
    };
    if connection.info().mode() == Some("cluster") && !topology.is_cluster() {
        return Err(RequestError::Code("MOVED"));
    }
    let key = &scratch_key(topology, keyspace, node)?;
    let script = Script::new(SCRIPT);
    let commands: [&[&str]; 7] = [
        &["SET", key, "", "PX", SCRATCH_TTL],
        &["GET", key],
        &["PTTL", key],
        &["PEXPIRE", key, SCRATCH_TTL],
        &["EVAL", SCRIPT, "1", key],
        &["EVALSHA", script.get_hash(), "1", key],
        &["DEL", key],
    ];
    let mut route = topology.route(key, Purpose::Calls).await?;
    let mut rejection = None;
    for args in commands {
        match route.send(|| redis::cmd(args[0]).arg(&args[1..]).take()).await {
            Ok(_) | Err(RequestError::Code("NOSCRIPT")) => {}
            // A server that rejects writes still replays results, so a service must be able to start. Redis checks
            // permissions first, so this error also proves that the command is permitted.
            Err(error) if error.suspends_writes() => rejection = Some(RedisCause::from(error)),
            Err(error) => return Err(error.with_command(args[0])),
        }
    }
    if let Some(cause) = rejection {
        tracing::warn!(%cause, "the Redis server rejects writes, so new calls will fail until it recovers");
    }
    if topology.is_cluster() {
        check_asking(&route.connection, key).await;
    }
    Ok(())
}

/// Returns a key on `node` that no record can have. Concurrent checks can share it, because its value is ignored.
pub(crate) fn scratch_key(topology: &Topology, keyspace: &Keyspace, node: &Node) -> Result<String, RequestError> {
    let mut keys = (0..CANDIDATES).map(|number| keyspace.key_with_tag(&format!("ready-{number}")));
    keys.find(|key| topology.owns(node, key)).ok_or(RequestError::Unconnected(RedisCause::NoPrimary))
}

async fn check_asking(connection: &Connection, key: &str) {
    let replies = connection.send_adjacent([redis::cmd("ASKING"), redis::cmd("PTTL").arg(key).take()]).await;
    if matches!(replies.first(), Some(Err(RequestError::Code("NOPERM")))) {
        tracing::warn!("calls will fail while their slot is migrating: grant the Redis user +asking");
    }
}
