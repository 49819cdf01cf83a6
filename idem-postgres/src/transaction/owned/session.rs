//! What a call's own transaction needs from a driver.

use crate::adapter::Adapter;
use crate::error::PostgresError;

/// A connection from a pool. Dropping a session closes the connection, and frees its place in the pool.
pub trait Session: Send + Sized + 'static {
    /// The driver's marker type.
    type Via;
    /// The driver's pool.
    type Pool: Send + Sync;
    /// What the body receives.
    type Connection: Adapter<Self::Via>;

    /// Whether the driver counts its transactions and savepoints. If so, a transaction must end through
    /// [`commit`](Self::commit) or [`roll_back`](Self::roll_back). Those end only a savepoint if the body has leaked
    /// one.
    const COUNTS_TRANSACTIONS: bool;

    /// Returns a number that all clones of `pool` share, and that no other live pool has.
    fn pool_id(pool: &Self::Pool) -> usize;

    /// Returns a function that is false once `pool` has been dropped, and another pool may have its ID.
    fn watch(pool: &Self::Pool) -> impl FnMut() -> bool + Send + 'static;

    /// Takes a connection from `pool`. This must be safe to cancel.
    fn acquire(pool: &Self::Pool) -> impl Future<Output = Result<Self, PostgresError>> + Send;

    /// Returns the connection.
    fn connection(&mut self) -> &mut Self::Connection;

    /// Begins the transaction. If this fails or is cancelled, the next step is [`roll_back`](Self::roll_back).
    fn begin(&mut self) -> impl Future<Output = Result<(), PostgresError>> + Send;

    /// Commits through the driver.
    fn commit(&mut self) -> impl Future<Output = Result<(), PostgresError>> + Send;

    /// Rolls back through the driver, which first waits for any statement that is still running.
    fn roll_back(&mut self) -> impl Future<Output = Result<(), PostgresError>> + Send;

    /// Runs statements with the simple query protocol. The last one must return one boolean.
    fn query_flag(&mut self, sql: &str) -> impl Future<Output = Result<bool, PostgresError>> + Send;

    /// Gives the pool a connection that is outside a transaction. Dropping the future closes the connection.
    fn release(self) -> impl Future<Output = ()> + Send;
}
