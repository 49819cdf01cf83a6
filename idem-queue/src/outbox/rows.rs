//! Reads and settles outbox rows by id.

use std::collections::HashMap;

use crate::backoff::Backoff;
use crate::error::QueueError;
use crate::message::Message;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row as _};

const STATES: &str = "
    SELECT id, sha256(sha256(key) || textsend(destination)), retry_at <= now(),
           (SELECT coalesce(sum(octet_length(name) + octet_length(value)), 0)
            FROM unnest(header_names, header_values) header (name, value))
           + octet_length(payload) + coalesce(octet_length(key), 0)
    FROM idem_outbox WHERE id = ANY ($1)";
/// Locks and reads rows. The `[:]` slices make each array start at index 1, because sqlx cannot decode any other array.
const LOCK: &str = "
    SELECT id, destination, message_id, key, payload, header_names[:], header_values[:], failures
    FROM idem_outbox WHERE id = ANY ($1) FOR UPDATE SKIP LOCKED";
const DELETE: &str = "DELETE FROM idem_outbox WHERE id = ANY ($1)";
/// Postpones all rows of a round at once, because a migration may be waiting. `$2` and `$3` have one element per id.
const POSTPONE: &str = "
    UPDATE idem_outbox
    SET failures = failures + 1, last_error = $3[array_position($1, id)],
        retry_at = clock_timestamp() + make_interval(secs => $2[array_position($1, id)])
    WHERE id = ANY ($1)";

/// A digest of a destination and a key. Rows that share it are published in order.
pub(super) type OrderKey = [u8; 32];

/// The properties of a row that decide whether it is included in a round.
pub(super) struct State {
    pub(super) key: Option<OrderKey>,
    pub(super) is_due: bool,
    pub(super) bytes: i64,
}

pub(super) struct Row {
    pub(super) id: i64,
    pub(super) key: Option<OrderKey>,
    pub(super) destination: String,
    pub(super) failures: u32,
    pub(super) message: Message,
}

/// Rows that failed together. Each of them had already failed `earlier_failures` times.
pub(super) struct Failure {
    pub(super) ids: Vec<i64>,
    pub(super) earlier_failures: u32,
    pub(super) error: QueueError,
}

pub(super) async fn states(tx: &mut PgConnection, ids: &[i64]) -> Result<HashMap<i64, State>, sqlx::Error> {
    let rows = sqlx::query_as(STATES).persistent(false).bind(ids).fetch_all(tx).await?;
    Ok(rows.into_iter().map(|(id, key, is_due, bytes)| (id, State { key, is_due, bytes })).collect())
}

/// Locks the rows that no other transaction has locked, and returns them without their [`OrderKey`].
pub(super) async fn lock(tx: &mut PgConnection, ids: Vec<i64>) -> Result<HashMap<i64, Row>, sqlx::Error> {
    if ids.is_empty() {
        return Ok(HashMap::new());
    }
    let rows = sqlx::query(LOCK).persistent(false).bind(ids).fetch_all(tx).await?;
    rows.iter().map(|row| decode(row).map(|row| (row.id, row))).collect()
}

pub(super) async fn settle(tx: &mut PgConnection, published: &[i64], failed: &[Failure]) -> Result<(), sqlx::Error> {
    if !failed.is_empty() {
        let (mut ids, mut delays, mut errors) = (Vec::<i64>::new(), Vec::new(), Vec::new());
        for failure in failed {
            ids.extend(&failure.ids);
            delays.resize(ids.len(), Backoff::DEFAULT.delay(failure.earlier_failures).as_secs_f64());
            errors.resize(ids.len(), failure.error.to_string().replace('\0', ""));
        }
        sqlx::query(POSTPONE).persistent(false).bind(ids).bind(delays).bind(errors).execute(&mut *tx).await?;
    }
    if !published.is_empty() {
        sqlx::query(DELETE).persistent(false).bind(published).execute(tx).await?;
    }
    Ok(())
}

fn decode(row: &PgRow) -> Result<Row, sqlx::Error> {
    let names: Vec<String> = row.try_get("header_names")?;
    let values: Vec<Vec<u8>> = row.try_get("header_values")?;
    Ok(Row {
        id: row.try_get("id")?,
        key: None,
        destination: row.try_get("destination")?,
        failures: row.try_get::<i32, _>("failures")?.unsigned_abs(),
        message: Message {
            is_tombstone: false,
            id: row.try_get("message_id")?,
            key: row.try_get::<Option<Vec<u8>>, _>("key")?.map(Into::into),
            payload: row.try_get::<Vec<u8>, _>("payload")?.into(),
            headers: names.into_iter().zip(values.into_iter().map(Into::into)).collect(),
        },
    })
}
