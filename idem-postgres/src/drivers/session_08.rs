//! A call's own transaction on a pool of sqlx 0.8, with only the API of 0.8.2.
//!
//! sqlx must count the transaction, or a `begin` in the body would not be a savepoint. Its `Transaction` cannot own the
//! connection, though, because from 0.8.4 on, a cancelled `begin` returns the connection to the pool inside a
//! transaction.

use std::{mem, ptr};

use idem_core::store::Pool;

use super::Sqlx;
use super::driver::pool::PoolConnection;
use super::driver::postgres::PgTransactionManager;
use super::driver::{Connection, Error, Executor, PgConnection, PgPool, Postgres, Row, TransactionManager};
use super::sqlx::convert;
use crate::error::PostgresError;
use crate::transaction::owned::{Owned, Session};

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

impl Checkout {
    /// Rolls back, and returns whether the server is then outside a transaction. It is not if the body has leaked a
    /// savepoint, because sqlx then rolls back only to that.
    async fn try_roll_back(&mut self) -> Result<bool, Error> {
        if self.is_counted {
            PgTransactionManager::rollback(self.connection()).await?;
        } else {
            self.connection().execute("ROLLBACK").await?;
        }
        // The two are equal only in the first statement of a transaction, and only in a simple query.
        self.connection().fetch_one("SELECT now() = statement_timestamp()").await?.try_get(0)
    }
}

impl Session for Checkout {
    type Via = Sqlx;
    type Pool = PgPool;
    type Connection = PgConnection;

    const ROLLS_BACK_ON_RELEASE: bool = true;

    fn pool_id(pool: &PgPool) -> usize {
        ptr::from_ref(pool.options()).addr()
    }

    async fn acquire(pool: &PgPool) -> Result<Self, PostgresError> {
        Ok(Self { connection: Some(pool.acquire().await.map_err(convert)?), is_counted: false })
    }

    async fn begin(&mut self) -> Result<(), PostgresError> {
        // This `Transaction` only borrows the connection, so forgetting it leaks nothing.
        mem::forget(self.connection().begin().await.map_err(convert)?);
        self.is_counted = true;
        Ok(())
    }

    fn connection(&mut self) -> &mut PgConnection {
        self.connection.as_mut().expect("only the end of the session takes the connection")
    }

    /// The pool sends the `ROLLBACK` with its ping, and closes the connection unless both succeed.
    fn release(mut self) {
        PgTransactionManager::start_rollback(self.connection());
        self.connection = None;
    }

    async fn roll_back(mut self) {
        // Try twice. If an abandoned statement has failed, sqlx reports that error instead of sending the next one.
        for _ in 0..2 {
            match self.try_roll_back().await {
                Ok(true) => {
                    self.connection = None;
                    return;
                }
                Ok(false) | Err(Error::Database(_)) => {}
                // After a cancelled `COPY`, sqlx reads each reply one statement late, so a second check would pass on
                // the reply to the first.
                Err(_) => return,
            }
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
