//! A call's own transaction on a pool of deadpool-postgres.
//!
//! The driver's `Transaction` borrows its client, so a session cannot hold one. The body gets the client instead.

use std::ptr;

use deadpool_postgres::{Client, Pool, PoolError};
use tokio_postgres::SimpleQueryMessage;

use super::tokio_postgres::{TokioPostgres, convert};
use crate::error::PostgresError;
use crate::transaction::owned::Owned;
use crate::transaction::owned::session::Session;

impl idem_core::store::Pool<TokioPostgres> for Pool {
    type Connection = Client;
    type Transaction = Owned<Checkout>;

    fn own_transaction(&self) -> Self::Transaction {
        Owned::new(self.clone())
    }
}

/// A client that is closed if it is dropped. It is `None` once the pool has it again.
#[derive(Debug)]
pub struct Checkout(Option<Client>);

impl Session for Checkout {
    type Via = TokioPostgres;
    type Pool = Pool;
    type Connection = Client;

    const COUNTS_TRANSACTIONS: bool = false;

    fn pool_id(pool: &Pool) -> usize {
        ptr::from_ref(pool.manager()).addr()
    }

    fn watch(pool: &Pool) -> impl FnMut() -> bool + Send + 'static {
        let pool = pool.weak();
        move || pool.upgrade().is_some()
    }

    async fn acquire(pool: &Pool) -> Result<Self, PostgresError> {
        match pool.get().await {
            Ok(client) => Ok(Self(Some(client))),
            Err(PoolError::Backend(error)) => Err(convert(error)),
            Err(error) => Err(PostgresError::new(None, error)),
        }
    }

    async fn begin(&mut self) -> Result<(), PostgresError> {
        self.connection().batch_execute("BEGIN").await.map_err(convert)
    }

    fn connection(&mut self) -> &mut Client {
        self.0.as_mut().expect("only the end of the session takes the client")
    }

    async fn commit(&mut self) -> Result<(), PostgresError> {
        self.connection().batch_execute("COMMIT").await.map_err(convert)
    }

    async fn roll_back(&mut self) -> Result<(), PostgresError> {
        self.connection().batch_execute("ROLLBACK").await.map_err(convert)
    }

    async fn query_flag(&mut self, sql: &str) -> Result<bool, PostgresError> {
        let messages = self.connection().simple_query(sql).await.map_err(convert)?;
        Ok(messages.iter().any(|message| matches!(message, SimpleQueryMessage::Row(row) if row.get(0) == Some("t"))))
    }

    async fn release(mut self) {
        self.0 = None;
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        drop(self.0.take().map(Client::take));
    }
}
