//! The checks of Postgres that are not part of the preflight report, because a service may refuse to start if that has
//! a warning.

use std::time::Duration;

use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _, Decode, Postgres, Row as _, Type};
use tokio::time::timeout;

use crate::error::{Error, Exit};
use crate::output::Output;

/// The limit for each query, including its connection.
const LIMIT: Duration = Duration::from_secs(10);

/// Returns the schema in which the `search_path` finds the table.
const SCHEMA: &str = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'idem_records'::regclass";

/// Returns whether a row expired more than a day ago. That takes one lookup in the expiry index, and the timeout ends the
/// scan of a large table that has lost it. The settings last only for this query, so none leaks through pgbouncer.
const HAS_UNSWEPT_ROWS: &str = "
    SET LOCAL statement_timeout = '2s'; SET LOCAL enable_seqscan = off; SET LOCAL jit = off;
    SELECT EXISTS (SELECT FROM idem_records WHERE expires_at < now() - interval '1 day')";

const SCHEDULE_SWEEP: &str = "Some records expired more than a day ago and have not been deleted. Only \
    calls on a pool or a `PostgresStore` delete them, so run `CALL idem_sweep()` with the service's search_path. If \
    all of the service's calls join its own transactions, schedule that about once an hour.";

/// Returns whether the store's commits wait for a standby that is not connected.
///
/// The store raises `synchronous_commit` from `off` to `on`, so only `local` spares its commits the wait. A setting
/// such as `ANY 2 (a, b, c)` needs that many standbys. An ordinary role sees a null `sync_state`, so it counts each
/// standby that the setting names. Postgres ignores the setting if `max_wal_senders` is 0.
const LACKS_STANDBY: &str = r#"
    SELECT names <> '' AND current_setting('synchronous_commit') <> 'local' AND current_setting('max_wal_senders') <> '0'
        AND coalesce(substring(names FROM '([0-9]+)[[:space:]]*[(]')::int, 1) > (
            SELECT count(*) FROM pg_stat_replication, lower(application_name) AS name
            WHERE coalesce(sync_state <> 'async', names LIKE '%*%' OR strpos(names, '"' || name || '"') > 0
                OR name = ANY (regexp_split_to_array(names, '[[:space:],()]+'))))
    FROM lower(current_setting('synchronous_standby_names')) AS names"#;

const CONNECT_STANDBY: &str = "not ready: new calls fail, because commits wait for a synchronous standby that is not \
    connected; connect one whose `application_name` is in `synchronous_standby_names`; clearing that setting also ends \
    the wait, but a failover can then lose records";

/// Fails while commits wait for a standby. `Engine::ready` passes then, so that a service can start and replay.
pub(super) async fn require_standbys(options: &PgConnectOptions, out: &Output) -> Result<(), Error> {
    if query(options, "a synchronous standby", LACKS_STANDBY, out).await == Some(true) {
        return Err(Exit::Failure.because(CONNECT_STANDBY));
    }
    Ok(())
}

pub(super) async fn check(options: &PgConnectOptions, out: &Output) {
    if let Some(schema) = query::<String>(options, "the table's schema", SCHEMA, out).await {
        out.remark(&format!("The table that was checked is in the schema {schema}."));
    }
    if query(options, "expired records", HAS_UNSWEPT_ROWS, out).await == Some(true) {
        out.remark(SCHEDULE_SWEEP);
    }
}

/// Returns the value that `sql` selects, or prints why `subject` cannot be checked.
async fn query<T>(options: &PgConnectOptions, subject: &str, sql: &'static str, out: &Output) -> Option<T>
where
    T: for<'r> Decode<'r, Postgres> + Type<Postgres>,
{
    let fetching = async {
        let mut connection = options.connect().await?;
        let rows = sqlx::raw_sql(sql).fetch_all(&mut connection).await;
        connection.close().await?;
        rows?.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
    };
    let reason = match timeout(LIMIT, fetching).await {
        Ok(Ok(value)) => return Some(value),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "Postgres did not reply in time".to_owned(),
    };
    out.remark(&format!("cannot check for {subject}: {reason}"));
    None
}
