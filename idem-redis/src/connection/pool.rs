//! Detects a pool whose hooks select another database than the store uses.

use std::time::Duration;

use deadpool::managed::Timeouts;
use redis::Value;
use redis::aio::MultiplexedConnection;

use super::connector::CONNECT_TIMEOUT;
use super::endpoint::Endpoint;
use super::hooks::take_new;
use super::multiplexed::Connection;
use super::node::{Node, Purpose};

pub(crate) const SKIPPED_SELECT: &str = "a hook of the pool selects a database, but records are stored in the database \
    of the pool's URL, where other pools can replay them; to keep the records there, pass that URL to \
    RedisStore::from_url, or else migrate as RedisStoreBuilder::run_pool_hooks describes";

/// Returns whether the store skips a hook that selects another database, or `None` if the pool is exhausted or a request
/// fails. `scratch_key` must be unique.
pub(crate) async fn skips_select(node: &Node, scratch_key: &str) -> Option<bool> {
    let Endpoint::Pool { pool, hooks: None } = node.endpoint() else { return Some(false) };
    let probe = async {
        let own = node.connection(Purpose::Calls).await.ok()?;
        let mut pooled = pool.timeout_get(&Timeouts { wait: Some(Duration::ZERO), ..pool.timeouts() }).await.ok()?;
        if share_database(&own, &mut pooled, scratch_key).await? {
            return Some(false);
        }
        // The application may have left a `SELECT` on that connection, so only a new one shows what the hooks do.
        drop(pooled);
        Some(!share_database(&own, &mut take_new(pool).await.ok()?, scratch_key).await?)
    };
    tokio::time::timeout(CONNECT_TIMEOUT, probe).await.ok()?
}

/// Writes `key` on the store's connection, and returns whether the pool's connection can read it.
async fn share_database(own: &Connection, pooled: &mut MultiplexedConnection, key: &str) -> Option<bool> {
    own.send(redis::cmd("SET").arg(key).arg("").arg("EX").arg(10).take()).await.ok()?;
    let seen = pooled.send_packed_command(redis::cmd("GET").arg(key)).await.and_then(Value::extract_error);
    let deleted = own.send(redis::cmd("DEL").arg(key).take()).await.ok()?;
    // If the key was evicted meanwhile, missing it proves nothing.
    (deleted == Value::Int(1)).then_some(seen.ok()? != Value::Nil)
}
