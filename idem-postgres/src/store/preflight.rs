//! Grades the server's settings and checks the table's key, for `Engine::preflight`.

use idem_core::preflight::Grade::{Loses, Survives, Unknown};
use idem_core::preflight::{Fault, Preflight};
use idem_core::store::StoreError;

use super::connections::Connections;
use crate::error::sqlstate;
use crate::row::Fields;

/// Reads the settings that affect durability.
///
/// The store raises `synchronous_commit` from `off` to `on` for its own writes, so `local` is the only value with which
/// those writes do not wait for synchronous standbys.
const SETTINGS: &str = "
    SELECT boolsend(bool_and(relpersistence = 'p'))
        || boolsend(current_setting('fsync')::boolean)
        || boolsend(current_setting('full_page_writes')::boolean)
        || boolsend(current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local')
        || boolsend(current_setting('synchronous_commit') = 'off')
    FROM pg_class WHERE oid = 'idem_records'::regclass OR oid IN (SELECT relid FROM pg_partition_tree('idem_records'))";

const HAS_SCHEMA_2: &str = "SELECT boolsend(EXISTS (SELECT FROM pg_proc WHERE oid = 'idem_claim'::regproc AND prosrc ~ 'idem schema 2[^0-9]'))";

/// Returns whether two rows could have the same `identity`, in which case two claims can both insert theirs.
///
/// Each table that holds rows needs an index that `ON CONFLICT` can use, and no partition key may separate the rows of
/// one `identity`. A key that is an expression, which appears as column 0, is assumed not to.
const LACKS_KEY: &str = "
    SELECT boolsend(bool_or(CASE relkind
        WHEN 'r' THEN NOT EXISTS (
            SELECT FROM pg_index WHERE indrelid = attrelid AND indnkeyatts = 1 AND indkey[0] = attnum
                AND (indisunique OR indisexclusion) AND indisvalid AND indimmediate AND indpred IS NULL)
        ELSE EXISTS (
            SELECT FROM pg_partitioned_table, unnest(partattrs) AS part
            WHERE partrelid = attrelid AND part <> 0 AND part <> attnum)
        END))
    FROM pg_class JOIN pg_attribute ON attrelid = oid AND attname = 'identity'
    WHERE oid = 'idem_records'::regclass OR oid IN (SELECT relid FROM pg_partition_tree('idem_records'))";

const ADD_KEY: &str = "`idem_records` has no usable primary key on `identity`, so duplicates can run twice; keep one row \
    per `identity`, drop any other primary key, and run `ALTER TABLE idem_records ADD PRIMARY KEY (identity)`";

const UPGRADE: &str = "An optional upgrade to schema 3 makes calls faster. Apply schema.sql (`idem::postgres::SCHEMA`) \
    as the owner of idem's routines, with the service's search_path. If it keeps schema 2, its notice says why.";

pub(super) async fn check(connections: &Connections) -> Result<Preflight, StoreError> {
    // These come first, so that `SETTINGS` still fails if their error was due to the connection or a missing table.
    let has_schema_2 = advisory(connections, "schema version", HAS_SCHEMA_2).await?;
    let lacks_key = advisory(connections, "primary key", LACKS_KEY).await?;
    let mut row = Fields::first(connections.read(SETTINGS, &[]).await?);
    let [is_logged, fsync, full_page_writes, awaits_standbys, commits_asynchronously] =
        [row.flag()?, row.flag()?, row.flag()?, row.flag()?, row.flag()?];
    let mut preflight = Preflight::new();
    preflight.suggestion = has_schema_2.then_some(UPGRADE);
    preflight.report(Fault::FullMemory, Survives, "Postgres does not evict rows");
    for fault in [Fault::ServerCrash, Fault::HostCrash, Fault::Failover] {
        if is_logged {
            preflight.report(fault, Survives, "commits wait for the write-ahead log");
        } else {
            preflight.report(fault, Loses, "`idem_records` or a partition is unlogged; run `ALTER TABLE … SET LOGGED`");
        }
    }
    if !fsync {
        preflight.report(Fault::HostCrash, Loses, "commits are not flushed to disk; set `fsync = on`");
    }
    if !full_page_writes {
        preflight.report(
            Fault::HostCrash,
            Unknown,
            "set `full_page_writes = on` unless the storage prevents torn pages",
        );
    }
    if awaits_standbys {
        preflight.report(Fault::Failover, Unknown, "verify that only a synchronous standby can be promoted");
    } else {
        preflight.report(
            Fault::Failover,
            Unknown,
            "commits wait for no standby, so a failover can lose them unless your service replicates its storage, as \
             Aurora does; otherwise connect a standby first, and then put its `application_name` in \
             `synchronous_standby_names`, with `synchronous_commit = on`; every commit on the server then waits for it, \
             and hangs while it is down",
        );
    }
    if commits_asynchronously {
        preflight.warn("with `synchronous_commit = off`, a crash can undo your own commits, including calls with `tx`");
    }
    if lacks_key {
        preflight.warn(ADD_KEY);
    }
    Ok(preflight)
}

/// Runs a check whose only purpose is advice. Calls don't depend on its query, so an SQL error counts as no finding.
async fn advisory(connections: &Connections, check: &'static str, sql: &'static str) -> Result<bool, StoreError> {
    let rows = connections.read(sql, &[]).await;
    if let Some(sqlstate) = rows.as_ref().err().and_then(sqlstate) {
        tracing::warn!(check, sqlstate, "preflight skipped a check whose query Postgres rejected");
        return Ok(false);
    }
    Fields::first(rows?).flag()
}
