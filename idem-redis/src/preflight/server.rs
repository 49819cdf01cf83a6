//! Reads the settings of one primary or replica.

use std::collections::HashMap;
use std::time::Duration;

use redis::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::address::Address;
use crate::connection::{Connection, Deployment, Endpoint, Node, Purpose};
use crate::error::{RedisCause, RequestError, UPSTREAM_FAILURE};
use crate::info::{Expected, Info, text};
use crate::replicas::Listed;
use crate::risks::Risks;

/// How long to wait for an AOF rewrite that may be creating the file.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(2);
const REPLICA_TIMEOUT: Duration = Duration::from_secs(3);

/// A server's `INFO` fields and settings. They are missing if the server denies the command that reads them.
#[derive(Default)]
pub(super) struct Server {
    pub(super) info: Info,
    config: HashMap<String, String>,
    /// Whether a pending AOF rewrite may be the server's first. Until the first rewrite finishes, a restart cannot load
    /// the AOF.
    pub(super) may_be_creating_aof: bool,
    /// Whether the user's ACL, rather than the server, hides the eviction policy.
    pub(super) lacks_memory_permission: bool,
    pub(super) is_dragonfly: bool,
}

impl Server {
    pub(super) async fn read(node: &Node) -> Result<Self, RequestError> {
        let connection = node.connection(Purpose::Calls).await?;
        let lacks_memory_permission = !connection.risks().among(Risks::MAY_EVICT).is_empty();
        let is_dragonfly = connection.info().field("dragonfly_version").is_some();
        let mut server = Self { lacks_memory_permission, is_dragonfly, ..Self::default() };
        let deadline = Instant::now() + REWRITE_TIMEOUT;
        loop {
            server.info = Info(query(&connection, &["INFO", "persistence"]).await?.map_or_default(text));
            server.may_be_creating_aof = server.info.has_pending_rewrite();
            if !server.may_be_creating_aof || Instant::now() >= deadline {
                break;
            }
            sleep(REWRITE_TIMEOUT / 20).await;
        }
        // Redis 6.2 accepts only one section or setting per command.
        for section in ["memory", "replication", "commandstats"] {
            server.info.0.extend(query(&connection, &["INFO", section]).await?.map(text));
        }
        for setting in ["appendfsync", "no-appendfsync-on-rewrite", "cluster-require-full-coverage"] {
            let reply = query(&connection, &["CONFIG", "GET", setting]).await?;
            server.config.extend(
                reply.and_then(|reply| redis::from_redis_value::<HashMap<_, _>>(reply).ok()).unwrap_or_default(),
            );
        }
        Ok(server)
    }

    /// Returns `None` unless `endpoint` leads to a replica of this server. Behind NAT, it can lead elsewhere.
    pub(super) async fn read_replica(&self, endpoint: Option<Endpoint>) -> Option<Self> {
        // A separate deployment, so that replicas affect neither routing nor the detection of incidents.
        let node = Node::new(endpoint?, &Deployment::new(Expected::Any));
        let replica = timeout(REPLICA_TIMEOUT, Self::read(&node)).await.ok()?.ok()?;
        // Ignore a replica that is not in sync. It turns its AOF off during a full resynchronization, so it would
        // appear to have none.
        let is_in_sync = replica.info.field("master_link_status") == Some("up");
        (is_in_sync && replica.info.field("master_replid") == self.info.field("master_replid")).then_some(replica)
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.config.get(name).map(String::as_str)
    }

    /// Returns whether the server lists a replica for which calls can wait.
    pub(super) fn lists_replica(&self) -> bool {
        Listed::of(&self.info).connected > 0
    }

    /// Returns each connected replica, and whether it is known to have received the data set.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (Address, bool)> {
        (0..usize::MAX).map_while(|number| self.info.field(&format!("slave{number}"))).filter_map(|line| {
            let value = |name| line.split(',').find_map(|pair| pair.strip_prefix(name));
            let address = Address { host: value("ip=")?.to_owned(), port: value("port=")?.parse().ok()? };
            // Kvrocks lists only the replicas that are online, and omits their state.
            Some((address, value("state=").is_none_or(|state| state == "online")))
        })
    }
}

/// Returns `None` if the server denies the command, or a proxy fails it because one of its shards is down.
pub(super) async fn query(connection: &Connection, args: &[&str]) -> Result<Option<Value>, RequestError> {
    match connection.send(redis::cmd(args[0]).arg(&args[1..]).take()).await {
        Err(error) if error.is_denied() => Ok(None),
        Err(RequestError::Ambiguous(RedisCause::Refused(UPSTREAM_FAILURE))) => Ok(None),
        reply => reply.map(Some),
    }
}
