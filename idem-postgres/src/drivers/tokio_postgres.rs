//! Transactions of tokio-postgres and deadpool-postgres.

use tokio_postgres::error::Severity;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Transaction};

use crate::adapter::Adapter;
use crate::error::PostgresError;

/// The marker type of tokio-postgres 0.7 in [`Transaction`](idem_core::store::Transaction) and [`Adapter`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TokioPostgres;

macro_rules! adapt {
    ($($transaction:ty),*) => {$(
        impl Adapter<TokioPostgres> for $transaction {
            async fn execute(&mut self, sql: &str) -> Result<(), PostgresError> {
                self.batch_execute(sql).await.map_err(convert)
            }

            async fn query(&mut self, sql: &'static str, params: &[&[u8]]) -> Result<Vec<Vec<u8>>, PostgresError> {
                // Explicit types save the round trip that prepares the statement.
                let params: Vec<_> = params.iter().map(|param| (param as &(dyn ToSql + Sync), Type::BYTEA)).collect();
                let rows = self.query_typed(sql, &params).await.map_err(convert)?;
                rows.iter().map(|row| row.try_get(0).map_err(convert)).collect()
            }
        }

        crate::impl_transaction!(TokioPostgres, $transaction);
    )*};
}

adapt!(Transaction<'_>, &Transaction<'_>);
#[cfg(feature = "deadpool-postgres")]
adapt!(deadpool_postgres::Transaction<'_>, &deadpool_postgres::Transaction<'_>, deadpool_postgres::Client);

pub(super) fn convert(error: Error) -> PostgresError {
    let Some(error) = error.as_db_error() else { return PostgresError::new(None, error) };
    let mut converted = PostgresError::from_server(Some(error.code().code()), error.message(), error.routine());
    converted.may_have_committed = matches!(error.parsed_severity(), Some(Severity::Fatal | Severity::Panic));
    converted
}
