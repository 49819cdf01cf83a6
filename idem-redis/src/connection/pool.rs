//! Runs the `post_create` hooks of an application's pool, which deadpool only does during a checkout.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use deadpool::managed::{HookError, Object, PoolError, Timeouts};
use deadpool_redis::Pool;
use redis::Value;
use redis::aio::MultiplexedConnection;

use super::connector::CONNECT_TIMEOUT;
use super::endpoint::Endpoint;
use super::node::{Node, Purpose};
use crate::error::RequestError;

/// Takes a new connection out of `pool`. A used one could have another user's state, or belong to another runtime.
pub(super) async fn take_new(pool: &Pool) -> Result<MultiplexedConnection, RequestError> {
    // This handle yields plain objects, which expose their metrics.
    let pool = pool.weak().upgrade().expect("the caller holds the pool");
    loop {
        let mut checkout = pin!(pool.get());
        let checkout = poll_fn(|context| {
            // A pool only connects when it has no idle connection.
            drop(pool.retain(|_, _| false));
            checkout.as_mut().poll(context)
        });
        let object = checkout.await.map_err(|error| match error {
            PoolError::Backend(error) | PoolError::PostCreateHook(HookError::Backend(error)) => {
                RequestError::connecting(&error)
            }
            PoolError::PostCreateHook(HookError::Message(text)) => match crate::error::word(&text) {
                "ERR" => RequestError::setup("a post_create hook of the pool failed"),
                code => RequestError::Word(code),
            },
            PoolError::Timeout(_) => RequestError::unconnected_in_time(),
            PoolError::Closed => RequestError::setup("the pool is closed"),
            PoolError::NoRuntimeSpecified => RequestError::setup("the pool has timeouts but no runtime"),
        })?;
        if Object::metrics(&object).recycle_count == 0 {
            return Ok(Object::take(object));
        }
    }
}

/// Returns a warning if the store skips hooks, and a pooled connection can't see a write to the unique `scratch_key`.
pub(crate) async fn check_database(node: &Node, scratch_key: &str) -> Option<&'static str> {
    let Endpoint::Pool { pool, runs_hooks: false } = node.endpoint() else { return None };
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
