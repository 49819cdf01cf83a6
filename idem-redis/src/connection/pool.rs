//! Detects a pool whose hooks select another database than the store uses.

use std::time::Duration;

use deadpool::managed::Timeouts;
use redis::Value;

use super::connector::CONNECT_TIMEOUT;
use super::endpoint::Endpoint;
use super::node::{Node, Purpose};

/// Writes `scratch_key`, which must be unique, on the store's connection and reads it on a pooled one. Returns a
/// warning if the key is missing there, because the two connections then use different databases. Only applies if the
/// store does not run the pool's hooks.
pub(crate) async fn check_database(node: &Node, scratch_key: &str) -> Option<&'static str> {
    let Endpoint::Pool { pool, hooks: None } = node.endpoint() else { return None };
    let probe = async {
        let own = node.connection(Purpose::Calls).await.ok()?;
        let mut pooled = pool.timeout_get(&Timeouts { wait: Some(Duration::ZERO), ..pool.timeouts() }).await.ok()?;
        own.send(redis::cmd("SET").arg(scratch_key).arg("").arg("EX").arg(10).take()).await.ok()?;
        let seen = pooled.send_packed_command(redis::cmd("GET").arg(scratch_key)).await;
        let _ = own.send(redis::cmd("DEL").arg(scratch_key).take()).await;
        seen.ok()
    };
    (tokio::time::timeout(CONNECT_TIMEOUT, probe).await.ok()?? == Value::Nil).then_some(
        "the pool selects another database, but records are stored in the database of its URL, where other pools \
         can replay them; migrate to RedisStoreBuilder::run_pool_hooks",
    )
}
