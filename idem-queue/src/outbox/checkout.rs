//! Keeps the connection of a cancelled round out of the service's pool.

use sqlx::pool::PoolConnection;
use sqlx::{PgConnection, PgPool, Postgres};

const PRESENT: &str = "only `finish` and `drop` take the connection";

/// A connection that is detached from its pool and closed on drop, unless [`finish`](Self::finish) is called.
///
/// sqlx would return it to the pool instead. It holds the connection's place there until the cancelled statement has
/// ended.
pub(super) struct Checkout(Option<PoolConnection<Postgres>>);

impl Checkout {
    pub(super) async fn acquire(pool: &PgPool) -> Result<Self, sqlx::Error> {
        Ok(Self(Some(pool.acquire().await?)))
    }

    pub(super) fn connection(&mut self) -> &mut PgConnection {
        self.0.as_mut().expect(PRESENT)
    }

    /// Returns the connection, which goes back to its pool when it is dropped.
    pub(super) fn finish(mut self) -> PoolConnection<Postgres> {
        self.0.take().expect(PRESENT)
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            drop(connection.detach());
        }
    }
}
