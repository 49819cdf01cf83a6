//! Lets idempotent functions take `tx: &sea_orm::DatabaseTransaction`.

use idem::postgres::{Adapter, PostgresError, impl_transaction};
use sea_orm::{ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, RuntimeErr, Statement};

pub(crate) struct SeaOrm;

impl Adapter<SeaOrm> for &DatabaseTransaction {
    async fn execute(&mut self, sql: &str) -> Result<(), PostgresError> {
        self.execute_unprepared(sql).await.map(drop).map_err(convert)
    }

    async fn query(&mut self, sql: &'static str, params: &[&[u8]]) -> Result<Vec<Vec<u8>>, PostgresError> {
        let statement =
            Statement::from_sql_and_values(DbBackend::Postgres, sql, params.iter().map(|&param| param.into()));
        let rows = self.query_all_raw(statement).await.map_err(convert)?;
        rows.iter().map(|row| row.try_get_by_index(0).map_err(convert)).collect()
    }
}

impl_transaction!(SeaOrm, &DatabaseTransaction);

fn convert(error: DbErr) -> PostgresError {
    if let DbErr::Exec(RuntimeErr::SqlxError(cause)) | DbErr::Query(RuntimeErr::SqlxError(cause)) = &error
        && let Some(cause) = cause.as_database_error()
    {
        return PostgresError::new(cause.code().as_deref(), cause.message());
    }
    PostgresError::new(None, error)
}
