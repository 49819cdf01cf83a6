//! A pool on which a call begins and commits its own transaction.

use std::sync::Arc;

use super::Transaction;

/// A connection pool on which [`Call::run_on`](crate::Call::run_on) can begin and commit a transaction.
///
/// idem implements this trait for the pools of sqlx and deadpool-postgres, and for a reference or an `Arc` to one. It
/// cannot be implemented with the public API. `Via` is as in [`Transaction`], and the compiler infers it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a supported pool type",
    label = "expected a Postgres pool",
    note = "enable your driver's feature of `idem-rs` (`postgres` for sqlx 0.9, or `deadpool-postgres`)",
    note = "to use a transaction of your own, take it as an `&mut` argument, and remove any `detach`"
)]
pub trait Pool<Via> {
    /// The connection that the body receives, inside the open transaction.
    type Connection;

    /// Begins with its first statement, commits in `finish_call`, and rolls back in `undo_call` or when it is dropped.
    /// Not public API.
    #[doc(hidden)]
    type Transaction: Transaction<Via> + AsMut<Self::Connection>;

    /// Returns a transaction that has no connection yet. Not public API.
    #[doc(hidden)]
    fn own_transaction(&self) -> Self::Transaction;
}

macro_rules! forward {
    ($($pointer:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<Via, P: Pool<Via>> Pool<Via> for $pointer {
            type Connection = P::Connection;
            type Transaction = P::Transaction;

            fn own_transaction(&self) -> Self::Transaction {
                P::own_transaction(self)
            }
        }
    )*};
}

forward!(&P, Arc<P>);
