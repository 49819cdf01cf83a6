//! Runs the `post_create` hooks of an application's pool, which deadpool only does during a checkout.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use deadpool::managed::{HookError, Manager as _, Object, PoolError};
use deadpool_redis::Pool;
use redis::aio::MultiplexedConnection;

use crate::error::RequestError;
use crate::info::text;
use crate::mistakes;

/// Remembers which database the hooks select.
#[derive(Clone, Default)]
pub(crate) struct Hooks(Arc<OnceLock<u32>>);

impl Hooks {
    pub(super) async fn connect(&self, pool: &Pool) -> Result<MultiplexedConnection, RequestError> {
        // If the pool is exhausted, connect without it and select the database that the hooks chose earlier. Running
        // calls may hold all of the pool's connections, and would lose their leases if renewals had to wait for a free
        // connection.
        let status = pool.status();
        if let Some(database) =
            self.0.get().filter(|_| status.size + status.waiting >= status.max_size + status.available)
        {
            let mut connection = pool.manager().create().await.map_err(|error| RequestError::from_connect(&error))?;
            if redis::cmd("SELECT").arg(database).exec_async(&mut connection).await.is_ok() {
                return Ok(connection);
            }
        }
        let mut connection = take_new(pool).await?;
        if self.0.get().is_none()
            && let Ok(info) = connection.send_packed_command(redis::cmd("CLIENT").arg("INFO")).await
            && let Some(database) = text(info).split(' ').find_map(|field| field.strip_prefix("db=")?.parse().ok())
        {
            self.0.get_or_init(|| database);
        }
        Ok(connection)
    }
}

/// Takes a new connection out of `pool`. A used one could have another user's state, or belong to another runtime.
pub(super) async fn take_new(pool: &Pool) -> Result<MultiplexedConnection, RequestError> {
    // Unlike `deadpool_redis::Pool`, the upgraded handle yields unwrapped `Object`s, whose metrics show whether a
    // connection has been used before.
    let pool = pool.weak().upgrade().expect("the caller holds the pool");
    loop {
        let mut checkout = pin!(pool.get());
        let checkout = poll_fn(|context| {
            // Drop the idle connections, because a pool only opens a new one when it has none.
            drop(pool.retain(|_, _| false));
            checkout.as_mut().poll(context)
        });
        let object = checkout.await.map_err(|error| match error {
            PoolError::Backend(error) => RequestError::from_connect(&error),
            PoolError::PostCreateHook(HookError::Backend(error)) => match RequestError::from_connect(&error) {
                RequestError::Code("ERR") | RequestError::Syntax => {
                    RequestError::Misconfigured(mistakes::HOOK_REJECTED.into())
                }
                error => error,
            },
            PoolError::PostCreateHook(HookError::Message(text)) => match crate::error::error_code(&text) {
                "ERR" => RequestError::setup("a post_create hook of the pool failed"),
                code => RequestError::Code(code),
            },
            PoolError::Timeout(_) => RequestError::connect_timeout(),
            PoolError::Closed => RequestError::setup("the pool is closed"),
            PoolError::NoRuntimeSpecified => RequestError::setup("the pool has timeouts but no runtime"),
        })?;
        if Object::metrics(&object).recycle_count == 0 {
            return Ok(Object::take(object));
        }
    }
}
