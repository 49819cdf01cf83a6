//! A private Redis Sentinel deployment.

use std::time::Duration;

use crate::{Error, RedisServer, Reply, expect_within};

/// The name under which the sentinels monitor the primary.
pub const MASTER_NAME: &str = "mymaster";

/// The timeout for discovery. Sentinels announce themselves every two seconds.
const DISCOVERY_LIMIT: Duration = Duration::from_mins(1);
const SENTINELS: usize = 3;

/// A primary, its replicas and three sentinels, all of which are killed on drop.
#[derive(Debug)]
pub struct Sentinels {
    /// The initial primary.
    pub primary: RedisServer,
    /// The initial replicas.
    pub replicas: Vec<RedisServer>,
    /// The sentinels. Two of them have to agree that the primary is down, after one second.
    pub sentinels: Vec<RedisServer>,
}

impl Sentinels {
    /// Starts them all, and waits until each sentinel knows all others. If the primary gets a replica, the servers have
    /// no AOF.
    ///
    /// # Panics
    ///
    /// If they don't find each other within a minute.
    pub fn start(replicas: usize) -> Result<Self, Error> {
        let builder = || if replicas == 0 { RedisServer::builder() } else { RedisServer::builder().without_aof() };
        let server = || builder().option("repl-diskless-sync-delay", "0").start();
        let primary = server()?;
        let replicas = (0..replicas).map(|_| server()).collect::<Result<Vec<_>, _>>()?;
        for replica in &replicas {
            replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()])?;
        }
        expect_within(DISCOVERY_LIMIT, || replicas.iter().all(RedisServer::is_in_sync));
        let config = format!(
            "sentinel monitor {MASTER_NAME} 127.0.0.1 {} 2\nsentinel down-after-milliseconds {MASTER_NAME} 1000\n\
             sentinel failover-timeout {MASTER_NAME} 10000\n",
            primary.port()
        );
        let sentinel = |_| RedisServer::builder().config_file(&config).args(["--sentinel"]).start();
        let sentinels = (0..SENTINELS).map(sentinel).collect::<Result<Vec<_>, _>>()?;
        let all = Self { primary, replicas, sentinels };
        expect_within(DISCOVERY_LIMIT, || all.sentinels.iter().all(|sentinel| all.is_known_to(sentinel)));
        Ok(all)
    }

    /// Returns the data nodes, the initial primary first.
    pub fn servers(&self) -> impl Iterator<Item = &RedisServer> {
        std::iter::once(&self.primary).chain(&self.replicas)
    }

    /// The addresses of the sentinels.
    #[must_use]
    pub fn urls(&self) -> Vec<String> {
        self.sentinels.iter().map(RedisServer::url).collect()
    }

    fn is_known_to(&self, sentinel: &RedisServer) -> bool {
        let Ok(Reply::Array(info)) = sentinel.command(&["SENTINEL", "MASTER", MASTER_NAME]) else { return false };
        let info: Vec<_> = info.iter().map(|word| word.text().unwrap_or_default()).collect();
        let has = |name: &str, count: usize| info.windows(2).any(|pair| *pair == [name.to_owned(), count.to_string()]);
        has("num-other-sentinels", SENTINELS - 1) && has("num-slaves", self.replicas.len())
    }
}
