//! [`PostgresStore`], for calls without a transaction.

mod abandoned;
mod admission;
mod connections;
#[cfg(feature = "sqlx")]
mod derived;
mod list;
mod locks;
mod preflight;
mod swap;

use std::time::Duration;

use idem_core::preflight::Preflight;
use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{Cause, RecordStore, StoreError, UpdateHint};
use idem_core::{Durability, Identity};

use self::admission::MIN_CONNECTIONS;
use self::connections::Connections;
use self::swap::Swapper;
use crate::drivers::pool::SqlxPool;
use crate::error::{PostgresError, warn_of_old_schema};
use crate::row::Fields;
use crate::transaction::CLAIM;

/// A store that keeps records in Postgres.
///
/// It shares its table with calls that use `tx`, so each kind of call sees the claims and results of the other. Apply
/// [`SCHEMA`](crate::SCHEMA) first, and run `CALL idem_sweep()` about once an hour.
///
/// The store holds no connection while a body runs. Under overload it rejects new claims so that running calls can still
/// renew their leases and store their results. It replaces connections that are silent, terminated or read-only.
#[derive(Debug)]
pub struct PostgresStore {
    connections: Connections,
    swapper: Swapper,
}

impl PostgresStore {
    /// Creates a store with up to eight connections of its own, configured like those of the sqlx 0.8 `pool`.
    ///
    /// The store uses the pool's hooks and follows changes to its connect options. It never takes the pool's connections,
    /// so bodies that exhaust the pool cannot block their own renewals.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    #[cfg(feature = "sqlx")]
    #[must_use]
    pub fn new(pool: &sqlx::PgPool) -> Self {
        Self::on(derived::DerivedPool::new(pool))
    }

    /// Creates a store on a dedicated `PgPool` of sqlx 0.8 or 0.9. All of the pool's options apply.
    ///
    /// Do not run other queries on this pool, because they could take the connections reserved for renewals. Keep a clone
    /// to rotate credentials or to close it. `test_before_acquire(false)` saves a round trip per request.
    ///
    /// # Errors
    ///
    /// Fails if the pool allows fewer than three connections.
    pub fn with_pool(pool: impl SqlxPool) -> Result<Self, PostgresError> {
        if pool.capacity() < MIN_CONNECTIONS {
            return Err(PostgresError::new(
                None,
                format!("the store's pool needs `max_connections` of at least {MIN_CONNECTIONS}"),
            ));
        }
        Ok(Self::on(pool))
    }

    fn on(pool: impl SqlxPool) -> Self {
        Self { connections: Connections::new(pool), swapper: Swapper::default() }
    }

    async fn check_schema(&self) -> Result<(), StoreError> {
        if !Fields::first(self.connections.read(CLAIM, &["", ""]).await?).flag()? {
            warn_of_old_schema();
        }
        self.swapper.check(&self.connections).await
    }
}

impl RecordStore for PostgresStore {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.swapper.update(&self.connections, identity, None, decide).await
    }

    async fn update_hinted<R: Send>(
        &self,
        identity: &Identity,
        hint: UpdateHint<'_, R>,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.swapper.update(&self.connections, identity, Some(hint), decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        list::page(&self.connections, request).await
    }

    fn describe_location(&self) -> Option<String> {
        Some(format!("Postgres at {}", self.connections.pool.address().escape_debug()))
    }

    async fn check_replica(&self) -> Result<bool, StoreError> {
        Fields::first(self.connections.read("SELECT boolsend(pg_is_in_recovery())", &[]).await?).flag()
    }

    async fn check_locked(&self, identity: &Identity) -> Result<bool, StoreError> {
        locks::is_locked(&self.connections, identity).await
    }

    fn apply_timeout(&mut self, timeout: Duration) {
        self.connections.timeout = timeout;
    }

    async fn preflight(&self, _: Durability) -> Result<Preflight, Cause> {
        Ok(preflight::check(&self.connections).await?)
    }

    async fn check_ready(&self) -> Result<(), Cause> {
        let pool = &self.connections.pool;
        let unreachable = |error| format!("cannot connect to Postgres at {}: {error}", pool.address().escape_debug());
        pool.probe().await.map_err(unreachable)?;
        self.check_schema().await.map_err(|error| match PostgresError::find(&error) {
            Some(cause) => cause.clone().into(),
            None => error.into(),
        })
    }
}
