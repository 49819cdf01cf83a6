//! Chooses by type whether the attribute's `tx` is the caller's transaction or a pool. Not public API.

use std::marker::PhantomData;

use super::{Pool, Transaction};

/// The type of a `&T` argument that `tx` names. The compiler infers `Kind`, which keeps the two impls apart.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a supported pool or transaction type",
    label = "expected a Postgres pool or transaction",
    note = "take a connection or a transaction of sqlx as `&mut`",
    note = "enable your driver's feature of `idem-rs` (`postgres` for sqlx 0.9, `tokio-postgres` or `deadpool-postgres`), or implement `idem::postgres::Adapter`"
)]
pub trait Source<Kind> {
    /// [`Shared`] or [`Pooled`].
    type Handle;

    /// Returns the handle.
    fn handle(self) -> Self::Handle;
}

#[diagnostic::do_not_recommend]
impl<Via, X: Transaction<Via> + Copy> Source<Shared<Via>> for X {
    type Handle = Shared<X>;

    fn handle(self) -> Shared<X> {
        Shared(self)
    }
}

#[diagnostic::do_not_recommend]
impl<Via, P: Pool<Via>> Source<Pooled<Via, ()>> for &P {
    type Handle = Pooled<P::Transaction, P::Connection>;

    fn handle(self) -> Self::Handle {
        pooled(self)
    }
}

/// Returns the handle of an argument that may be a pool or a transaction.
pub fn shared<Kind, S: Source<Kind>>(source: S) -> S::Handle {
    source.handle()
}

/// Returns the handle of a value that has to be a pool.
pub fn pooled<Via, P: Pool<Via>>(pool: &P) -> Pooled<P::Transaction, P::Connection> {
    Pooled(pool.own_transaction(), PhantomData)
}

/// A shared reference to the caller's transaction.
#[derive(Debug)]
pub struct Shared<X>(pub X);

impl<X: Copy> Shared<X> {
    /// Returns what the body receives.
    pub fn lend(&mut self) -> X {
        self.0
    }
}

/// A call's own transaction `X`, whose connection is `C`.
#[derive(Debug)]
pub struct Pooled<X, C>(pub X, PhantomData<fn() -> C>);

impl<X: AsMut<C>, C> Pooled<X, C> {
    /// Returns what the body receives.
    pub fn lend(&mut self) -> &mut C {
        self.0.as_mut()
    }
}
