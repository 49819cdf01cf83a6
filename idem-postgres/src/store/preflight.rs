//! Grades the server's settings for `Engine::preflight`.

use idem_core::preflight::Grade::{Loses, Survives, Unknown};
use idem_core::preflight::{Fault, Preflight};
use idem_core::store::StoreError;

use super::connections::Connections;
use crate::row::Fields;

/// Reads the settings that affect durability, and whether the schema is version 2.
///
/// The store raises `synchronous_commit` from `off` to `on` for its own writes, so `local` is the only value with which
/// those writes do not wait for synchronous standbys.
const SETTINGS: &str = "
    SELECT boolsend(bool_and(relpersistence = 'p'))
        || boolsend(current_setting('fsync')::boolean)
        || boolsend(current_setting('full_page_writes')::boolean)
        || boolsend(current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local')
        || boolsend(current_setting('synchronous_commit') = 'off')
        || boolsend(coalesce(pg_get_functiondef(to_regproc('idem_claim')) ~ 'idem schema 2[^0-9]', false))
    FROM pg_class WHERE oid = 'idem_records'::regclass OR oid IN (SELECT relid FROM pg_partition_tree('idem_records'))";

const UPGRADE: &str = "An optional upgrade to schema 3 makes calls faster. Apply schema.sql (`idem::postgres::SCHEMA`) \
    as the owner of idem's routines, with the service's search_path. If it keeps schema 2, its notice says why.";

pub(super) async fn check(connections: &Connections) -> Result<Preflight, StoreError> {
    let mut row = Fields::first(connections.read(SETTINGS, &[]).await?);
    let [is_logged, fsync, full_page_writes, awaits_standbys, commits_asynchronously] =
        [row.flag()?, row.flag()?, row.flag()?, row.flag()?, row.flag()?];
    let has_schema_2 = row.flag()?;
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
            Loses,
            "commits wait for no standby; set `synchronous_standby_names` and `synchronous_commit = on`",
        );
    }
    if commits_asynchronously {
        preflight.warn("with `synchronous_commit = off`, a crash can undo your own commits, including calls with `tx`");
    }
    Ok(preflight)
}
