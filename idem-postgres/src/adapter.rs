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

/// Makes a type that implements [`Adapter`] usable with `tx = tx` and `Call::run_in`.
///
/// After `impl Adapter<MyOrm> for MyTransaction`, write `impl_transaction!(MyOrm, MyTransaction);`. This is a macro because
/// the orphan rule forbids a blanket implementation.
#[macro_export]
macro_rules! impl_transaction {
    ($via:ty, $transaction:ty) => {
        const _: () = {
            use $crate::__private as __idem;

            impl __idem::Transaction<$via> for $transaction {
                async fn claim(&mut self, request: &__idem::Claim) -> __idem::Result<__idem::ClaimReply> {
                    __idem::claim::<$via, _>(self, request).await
                }

                async fn complete(&mut self, request: &__idem::Complete) -> __idem::Result<__idem::CompleteReply> {
                    __idem::complete::<$via, _>(self, request).await
                }

                async fn enter_call(
                    &mut self,
                    request: &__idem::Claim,
                    depth: u32,
                ) -> __idem::Result<__idem::ClaimReply> {
                    __idem::enter_call::<$via, _>(self, request, depth).await
                }

                async fn finish_call(
                    &mut self,
                    request: &__idem::Complete,
                    depth: u32,
                ) -> __idem::Result<__idem::CompleteReply> {
                    __idem::finish_call::<$via, _>(self, request, depth).await
                }

                async fn undo_call(&mut self, depth: u32) -> __idem::Result<()> {
                    __idem::undo_call::<$via, _>(self, depth).await
                }
            }
        };
    };
}
