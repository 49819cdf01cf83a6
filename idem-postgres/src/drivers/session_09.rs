//! A call's own transaction on a pool of sqlx 0.9, whose `begin` is safe to cancel.
//!
//! Dropping sqlx's `Transaction` queues a rollback. The pool sends that with its ping, and closes the connection unless
//! both succeed.

use std::ptr;

use idem_core::store::Pool;

use super::driver::{Connection, Executor, PgConnection, PgPool, Postgres, Row, Transaction};
use super::sqlx::convert;
use super::{Sqlx, trusted};
use crate::error::PostgresError;
use crate::transaction::owned::{Owned, Session};

impl Pool<Sqlx> for PgPool {
    type Connection = PgConnection;
    type Transaction = Owned<Transaction<'static, Postgres>>;

    fn own_transaction(&self) -> Self::Transaction {
        Owned::new(self.clone())
    }
}

impl Session for Transaction<'static, Postgres> {
    type Via = Sqlx;
    type Pool = PgPool;
    type Connection = PgConnection;

    const ROLLS_BACK_ON_RELEASE: bool = true;

    fn pool_id(pool: &PgPool) -> usize {
        ptr::from_ref(pool.options()).addr()
    }

    async fn acquire(pool: &PgPool) -> Result<Self, PostgresError> {
        pool.begin().await.map_err(convert)
    }

    /// `acquire` has begun the transaction.
    async fn begin(&mut self) -> Result<(), PostgresError> {
        Ok(())
    }

    fn connection(&mut self) -> &mut PgConnection {
        self
    }

    fn release(self) {}

    async fn roll_back(mut self) {
        // sqlx's own rollback is not enough, because a body can make it miscount. So end the transaction here, and
        // begin an empty one if sqlx still counts one. If it counts a leaked savepoint too, its rollback to that fails.
        let rollback = if self.is_in_transaction() { "ROLLBACK; BEGIN" } else { "ROLLBACK" };
        // Try twice. If an abandoned statement has failed, sqlx reports that error instead of sending the next one.
        for number in 0..2_i32 {
            let rows = self.connection().fetch_all(trusted(format!("{rollback}; SELECT {number}"))).await;
            if rows.is_ok_and(|rows| rows.first().and_then(|row| row.try_get(0).ok()) == Some(number)) {
                return;
            }
        }
        // After a cancelled `COPY`, sqlx reads each reply one statement late. A `Transaction` cannot close its
        // connection, so leave an error for the pool's ping to read.
        let _ = self.connection().execute("SELECT 1 / 0").await;
    }
}
