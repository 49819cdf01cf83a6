//! Finds out whether a call in an open transaction holds a key.

use idem_core::Identity;
use idem_core::store::StoreError;

use super::connections::Connections;
use crate::error::{NO_PRIVILEGE, sqlstate};
use crate::row::Fields;

/// Looks for the advisory lock that `idem_claim` takes in either schema version.
const FIND_LOCK: &str = "
    SELECT boolsend(EXISTS (
        SELECT FROM pg_locks, unnest(ARRAY[0, 'idem_records'::regclass::oid::bigint]) AS seed
        WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND granted AND objsubid = 1
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND ((classid::bigint << 32) | objid::bigint) = hashtextextended(convert_from($1, 'UTF8'), seed)))";

/// Replaces `FIND_LOCK` for a role that cannot read `pg_locks`. This query tests the lock by briefly taking it, so a
/// concurrent `tx` call can find the key in flight for a moment.
const TRY_LOCK: &str = "
    SELECT boolsend(NOT bool_and(pg_try_advisory_xact_lock_shared(hashtextextended(convert_from($1, 'UTF8'), seed))))
    FROM unnest(ARRAY[0, 'idem_records'::regclass::oid::bigint]) AS seed";

pub(super) async fn is_locked(connections: &Connections, identity: &Identity) -> Result<bool, StoreError> {
    let rows = match connections.read(FIND_LOCK, &[identity.text()]).await {
        Err(error) if sqlstate(&error) == Some(NO_PRIVILEGE) => connections.read(TRY_LOCK, &[identity.text()]).await,
        rows => rows,
    };
    Fields::first(rows?).flag()
}
