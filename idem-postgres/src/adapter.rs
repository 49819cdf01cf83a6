//! The interface between idem's SQL and a driver.

use crate::error::PostgresError;

/// Runs idem's statements in the transaction of a Postgres driver or ORM.
///
/// Implement both methods, then invoke [`impl_transaction!`](crate::impl_transaction) to make the type usable with
/// `tx = tx`. `Via` is any marker type of your crate; it lets you implement the trait for another crate's transaction.
/// If functions take the transaction as `&T` rather than `&mut T`, implement the trait for `&T`.
///
/// Statements must run in order, on the connection that the body uses. idem may drop either future before it completes.
pub trait Adapter<Via>: Send {
    /// Runs one or more statements, separated by semicolons, with the simple query protocol.
    fn execute(&mut self, sql: &str) -> impl Future<Output = Result<(), PostgresError>> + Send;

    /// Runs one statement and returns its rows. Every parameter is a `bytea`, and every row is one non-null `bytea`.
    fn query(
        &mut self,
        sql: &'static str,
        params: &[&[u8]],
    ) -> impl Future<Output = Result<Vec<Vec<u8>>, PostgresError>> + Send;
}
