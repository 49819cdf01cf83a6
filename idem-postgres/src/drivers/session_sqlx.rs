//! A call's own transaction on a pool of sqlx.
//!
//! sqlx must count the transaction, or a `begin` in the body would not be a savepoint. Its `Transaction` cannot own the
//! connection, though, because that type cannot close it.

use std::task::{Context, Waker};
use std::{mem, ptr};

use idem_core::store::Pool;
use sqlx::pool::PoolConnection;
use sqlx::postgres::PgTransactionManager;
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Postgres, Row};
use sqlx_core::transaction::TransactionManager;

use super::sqlx::{Sqlx, convert};
use crate::error::PostgresError;
use crate::transaction::owned::Owned;
use crate::transaction::owned::session::Session;

impl Pool<Sqlx> for PgPool {
    type Connection = PgConnection;
    type Transaction = Owned<Checkout>;

    fn own_transaction(&self) -> Self::Transaction {
        Owned::new(self.clone())
    }
}

/// A connection that is closed if it is dropped.
#[derive(Debug)]
pub struct Checkout {
    /// `None` once the pool has it again.
    connection: Option<PoolConnection<Postgres>>,
    /// Whether `begin` has succeeded, so that sqlx counts the transaction.
    is_counted: bool,
}

impl Session for Checkout {
    type Via = Sqlx;
    type Pool = PgPool;
    type Connection = PgConnection;

    const COUNTS_TRANSACTIONS: bool = true;

    fn pool_id(pool: &PgPool) -> usize {
        ptr::from_ref(pool.options()).addr()
    }

    /// sqlx has no weak handle to a pool, but dropping a pool closes it.
    fn watch(pool: &PgPool) -> impl FnMut() -> bool + Send + 'static {
        let mut closed = Box::pin(pool.close_event());
        move || closed.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    async fn acquire(pool: &PgPool) -> Result<Self, PostgresError> {
        Ok(Self { connection: Some(pool.acquire().await.map_err(convert)?), is_counted: false })
    }

    fn connection(&mut self) -> &mut PgConnection {
        self.connection.as_mut().expect("only the end of the session takes the connection")
    }

    async fn begin(&mut self) -> Result<(), PostgresError> {
        // This `Transaction` only borrows the connection, so forgetting it leaks nothing.
        mem::forget(self.connection().begin().await.map_err(convert)?);
        self.is_counted = true;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), PostgresError> {
        PgTransactionManager::commit(self.connection()).await.map_err(convert)
    }

    async fn roll_back(&mut self) -> Result<(), PostgresError> {
        if self.is_counted {
            PgTransactionManager::rollback(self.connection()).await.map_err(convert)
        } else {
            self.connection().execute("ROLLBACK").await.map(drop).map_err(convert)
        }
    }

    async fn query_flag(&mut self, sql: &str) -> Result<bool, PostgresError> {
        self.connection().fetch_one(AssertSqlSafe(sql)).await.and_then(|row| row.try_get(0)).map_err(convert)
    }

    /// If the connection were dropped instead, sqlx would ping it in a task that has no timeout.
    async fn release(mut self) {
        if let Some(mut connection) = self.connection.take() {
            connection.return_to_pool().await;
        }
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            drop(connection.detach());
        }
    }
}
