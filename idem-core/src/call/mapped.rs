//! Calls whose error type cannot implement `From<idem::Error>`, because it belongs to another crate.

use std::fmt;

use super::attempt::Attempt;
use super::recovering::Timed;
use super::{Call, Judged, Recovering};
use crate::error::Error;
use crate::outcome::Keepable;
use crate::returns::returns_mapped;
use crate::store::{Pool, Transaction};

/// A call that converts idem's errors with a function, created by [`Call::map_err`].
#[must_use = "a call does nothing until it runs"]
pub struct Mapped<C, E> {
    call: C,
    map_err: fn(Error) -> E,
}

impl Call {
    /// Converts idem's errors with `map_err`, so that the body's error type does not need `From<idem::Error>`. The
    /// body's own errors are returned unchanged. Call this last, after any [`errors`](Self::errors), and after
    /// [`recover`](Self::recover) and its delay.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> std::io::Result<()> {
    /// # let engine = idem::Engine::in_memory();
    /// let call = engine.operation("months.close").key("2026-11").map_err(std::io::Error::other);
    /// assert_eq!(call.run(async |_| Ok(12)).await?, 12);
    /// # Ok(()) }
    /// ```
    pub fn map_err<E>(self, map_err: fn(Error) -> E) -> Mapped<Self, E> {
        Mapped { call: self, map_err }
    }
}

impl<E> Judged<E> {
    /// Converts idem's errors. See [`Call::map_err`].
    pub fn map_err(self, map_err: fn(Error) -> E) -> Mapped<Self, E> {
        Mapped { call: self, map_err }
    }
}

impl<E, A> Recovering<E, A> {
    /// Converts idem's errors. See [`Call::map_err`].
    pub fn map_err(self, map_err: fn(Error) -> E) -> Mapped<Self, E> {
        Mapped { call: self, map_err }
    }
}

impl<E, A> Recovering<E, A, false> {
    /// Exists only for its compile error.
    #[doc(hidden)]
    pub fn map_err(self, map_err: fn(Error) -> E) -> Mapped<Recovering<E, A>, E>
    where
        Self: Timed,
    {
        self.at_once().map_err(map_err)
    }
}

impl<E> Mapped<Call, E> {
    /// Runs `body` as [`Call::run`] does.
    pub async fn run<T: Keepable>(self, body: impl AsyncFnOnce(Attempt) -> Result<T, E>) -> Result<T, E> {
        self.call.run_as(&returns_mapped(self.map_err), body).await
    }

    /// Runs `body` in a transaction on `pool` as [`Call::run_on`] does.
    pub async fn run_on<Via, P: Pool<Via>, T: Keepable>(
        self,
        pool: &P,
        body: impl AsyncFnOnce(&mut P::Connection, Attempt) -> Result<T, E>,
    ) -> Result<T, E> {
        self.call.run_on_as(&returns_mapped(self.map_err), pool, body).await
    }

    /// Runs `body` in `tx` as [`Call::run_in`] does.
    pub async fn run_in<Via, X, T>(
        self,
        tx: &mut X,
        body: impl AsyncFnOnce(&mut X, Attempt) -> Result<T, E>,
    ) -> Result<T, E>
    where
        X: Transaction<Via> + ?Sized,
        T: Keepable,
    {
        self.call.run_in_as(&returns_mapped(self.map_err), tx, body).await
    }
}

impl<E> Mapped<Judged<E>, E> {
    /// Runs `body` as [`Judged::run`] does.
    pub async fn run<T: Keepable>(self, body: impl AsyncFnOnce(Attempt) -> Result<T, E>) -> Result<T, E> {
        let mut returns = returns_mapped(self.map_err);
        returns.errors = self.call.errors;
        self.call.call.run_as(&returns, body).await
    }
}

impl<E, A> Mapped<Recovering<E, A>, E> {
    /// Runs `body` as [`Recovering::run`] does.
    pub async fn run<T: Keepable>(self, body: impl AsyncFnOnce(Attempt) -> Result<T, E>) -> Result<T, E>
    where
        A: AsyncFnOnce() -> Result<Option<T>, E>,
    {
        self.call.run_as(returns_mapped(self.map_err), body).await
    }
}

impl<C: fmt::Debug, E> fmt::Debug for Mapped<C, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mapped").field("call", &self.call).finish_non_exhaustive()
    }
}
