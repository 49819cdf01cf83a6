//! Deletes expired records. No listing shows them, but a SQL store keeps their results until later calls replace them.

use std::path::Path;
use std::time::Duration;

use idem::SqliteStore;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::time::timeout;

use crate::backend::Backend;
use crate::error::{Error, Exit};
use crate::lookup::records;
use crate::output::Output;

/// The `LIMIT` of [`DELETE_BATCH`].
const BATCH_ROWS: u64 = 1000;

/// Unlike `idem_sweep`, this needs no further grant, and is safe on every version of the schema. The planner's settings
/// rule out the plans that read the whole table.
const DELETE_BATCH: &str = "
    SET LOCAL transaction_isolation = 'read committed';
    SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off;
    DELETE FROM idem_records WHERE identity = ANY (ARRAY(
        SELECT identity FROM idem_records WHERE expires_at < now()
        ORDER BY expires_at LIMIT 1000 FOR UPDATE SKIP LOCKED))";

pub(crate) async fn delete(backend: &Backend, out: &Output) -> Result<(), Error> {
    let deleted = match (&backend.postgres, &backend.sqlite) {
        (Some(options), _) => delete_from_postgres(options, backend.timeout).await,
        (_, Some(path)) => delete_from_sqlite(path).await,
        // Redis deletes them itself.
        (None, None) => Ok(0),
    };
    let count = deleted.map_err(|error| {
        Exit::Failure.because(format!("cannot delete the expired records, so their results remain: {}", error.message))
    })?;
    if count > 0 {
        out.remark(&format!("Also deleted {} that had expired.", records(count)));
    }
    Ok(())
}

async fn delete_from_postgres(options: &PgConnectOptions, limit: Duration) -> Result<usize, Error> {
    let mut connection = timeout(limit, options.connect()).await??;
    let mut count = 0;
    loop {
        let deleted = timeout(limit, sqlx::raw_sql(DELETE_BATCH).execute(&mut connection)).await??.rows_affected();
        count += usize::try_from(deleted)?;
        // On a busy store, records keep expiring, so a batch may never be empty.
        if deleted < BATCH_ROWS {
            break;
        }
    }
    timeout(limit, connection.close()).await??;
    Ok(count)
}

async fn delete_from_sqlite(path: &Path) -> Result<usize, Error> {
    Ok(SqliteStore::open_existing(path)?.delete_expired().await?)
}
