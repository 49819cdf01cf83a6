//! The table of records, as one transaction sees it. `docs/decisions/record-layout.md` specifies it.

use std::time::SystemTime;

use idem_core::Identity;
use idem_core::protocol::{self, Cursor, Found, InspectReply, List, Page, Step, Stored, Write};
use idem_core::record::{Corrupt, Record};
use rusqlite::{Connection, OptionalExtension, Params, Row};

use crate::error::SqliteError;

/// The version of [`SCHEMA`], which the file has as its `user_version`.
pub(crate) const FORMAT: i32 = 1;

/// `record` comes last, so that reading the other columns does not pass through a large result.
pub(crate) const SCHEMA: &str = "
    CREATE TABLE idem_records (
        id INTEGER PRIMARY KEY,
        identity TEXT NOT NULL UNIQUE,
        expires_at INTEGER NOT NULL,
        record BLOB NOT NULL
    );
    CREATE INDEX idem_records_expiry ON idem_records (expires_at);";

const FIND: &str = "SELECT id, expires_at, CAST(record AS BLOB) FROM idem_records WHERE identity = ?1";
const INSERT: &str = "INSERT INTO idem_records (identity, expires_at, record) VALUES (?1, ?2, ?3)";
const REPLACE: &str = "UPDATE idem_records SET expires_at = ?2, record = ?3 WHERE id = ?1";
const EXTEND: &str = "UPDATE idem_records SET expires_at = ?2 WHERE id = ?1";
const DELETE: &str = "DELETE FROM idem_records WHERE id = ?1";
const FIND_EXPIRED: &str =
    "SELECT id, length(record) FROM idem_records WHERE expires_at <= ?1 ORDER BY expires_at LIMIT 1";
const LIST: &str = "SELECT id, expires_at, CAST(record AS BLOB), identity FROM idem_records WHERE id > ?1 ORDER BY id";

/// How many expired records each insert deletes. More than one, so that a backlog shrinks.
const SWEPT_PER_INSERT: usize = 2;
/// The most deletions that can be put off, so that catching up with small records takes no long commit.
const MAX_SWEEP_DEBT: usize = 256;
/// The bytes of records after which a transaction takes no further request, and a page of a listing ends.
const MAX_BYTES: usize = 1 << 20;
const MAX_PAGE_ROWS: usize = 1000;
/// 2026-01-01 in Unix milliseconds. An earlier clock has never been set, and setting it would expire what it wrote.
const EARLIEST_TIME: i64 = 1_767_225_600_000;

pub(crate) struct Table<'a> {
    connection: &'a Connection,
    /// In a read-only transaction, the error of the write that it replaces.
    write_error: Option<SqliteError>,
    /// The bytes of the records that the transaction has read or written.
    bytes: usize,
    /// The bytes of the expired records that it has deleted.
    swept_bytes: usize,
    /// How many expired records are still to be deleted for earlier inserts.
    pub(crate) sweep_debt: usize,
    has_written: bool,
}

struct Entry {
    id: i64,
    expires_at: i64,
    bytes: Vec<u8>,
}

impl Entry {
    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self { id: row.get(0)?, expires_at: row.get(1)?, bytes: row.get(2)? })
    }

    /// Returns the record and its TTL in milliseconds, unless it has expired.
    fn live(self, now: i64) -> Option<Result<(Record, u64), Corrupt>> {
        let ttl = u64::try_from(self.expires_at.saturating_sub(now)).ok().filter(|&ttl| ttl > 0)?;
        Some(Record::from_bytes(&self.bytes.into()).map(|record| (record, ttl)))
    }
}

impl<'a> Table<'a> {
    pub(crate) fn new(connection: &'a Connection, sweep_debt: usize) -> Self {
        Self { connection, write_error: None, bytes: 0, swept_bytes: 0, sweep_debt, has_written: false }
    }

    /// Creates a table on which every write fails with `error`.
    pub(crate) fn read_only(connection: &'a Connection, error: SqliteError) -> Self {
        Self { write_error: Some(error), ..Self::new(connection, 0) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Applies a protocol step. A corrupt record is not an error here, because it must not fail other requests.
    pub(crate) fn update<R>(
        &mut self,
        identity: &Identity,
        decide: impl FnOnce(Option<Stored<'_>>) -> Step<R>,
    ) -> Result<Result<R, Corrupt>, SqliteError> {
        let now = now();
        let entry = self.find(FIND, [identity.text()], Entry::from_row)?;
        self.bytes += entry.as_ref().map_or(0, |entry| entry.bytes.len());
        let id = entry.as_ref().map(|entry| entry.id);
        let live = match entry.and_then(|entry| entry.live(now)).transpose() {
            Ok(live) => live,
            Err(corrupt) => return Ok(Err(corrupt)),
        };
        let Step { reply, write } = decide(live.as_ref().map(|(record, ttl)| Stored { record, left: Some(*ttl) }));
        let expiry = |ttl: u64| now.saturating_add_unsigned(ttl);
        match write {
            Write::Nothing => {}
            Write::Put { record, life: ttl } => {
                let bytes = record.to_bytes();
                self.bytes += bytes.len();
                if let Some(id) = id {
                    self.write(REPLACE, (id, expiry(ttl), &*bytes), now)?;
                    // Not before the write, because the replaced record may have expired.
                    self.sweep(0, now)?;
                } else {
                    self.sweep(SWEPT_PER_INSERT, now)?;
                    self.write(INSERT, (identity.text(), expiry(ttl), &*bytes), now)?;
                }
            }
            Write::Extend { life: ttl } => self.write(EXTEND, (id, expiry(ttl)), now)?,
            Write::Delete => self.write(DELETE, [id], now)?,
        }
        Ok(Ok(reply))
    }

    /// Deletes the `count` oldest expired records, and any that were put off, and returns how many that was.
    /// Later writes can reuse their pages.
    ///
    /// Deleting a record takes as long as writing it, so a transaction puts off the rest once it has freed `MAX_BYTES`
    /// more than it can have used. Either way, the file does not grow while records expire as fast as they arrive.
    fn sweep(&mut self, count: usize, now: i64) -> Result<usize, SqliteError> {
        let mut deleted = 0;
        self.sweep_debt = (self.sweep_debt + count).min(MAX_SWEEP_DEBT);
        while self.sweep_debt > 0 && self.swept_bytes < self.bytes + MAX_BYTES {
            let expired = self.find(FIND_EXPIRED, [now], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, u32>(1)?)))?;
            let Some((id, bytes)) = expired else {
                self.sweep_debt = 0;
                break;
            };
            self.sweep_debt -= 1;
            self.swept_bytes += bytes as usize;
            self.write(DELETE, [id], now)?;
            deleted += 1;
        }
        Ok(deleted)
    }

    /// Deletes a batch of the records that had expired at `cutoff`, and returns its size.
    pub(crate) fn sweep_batch(&mut self, cutoff: i64) -> Result<usize, SqliteError> {
        self.sweep(MAX_SWEEP_DEBT, cutoff)
    }

    pub(crate) fn page(&mut self, request: &List) -> Result<Page, SqliteError> {
        let now = now();
        let prefix = request.name.as_deref().map_or_default(Identity::prefix_of);
        let after = request.from.map_or(0, |Cursor(id)| i64::try_from(id).unwrap_or(i64::MAX));
        let mut statement = self.connection.prepare_cached(LIST).map_err(SqliteError::from_driver)?;
        let rows = statement.query_map([after], |row| Ok((Entry::from_row(row)?, row.get::<_, String>(3)?)));
        let mut found = Vec::new();
        for (count, row) in (1..).zip(rows.map_err(SqliteError::from_driver)?) {
            let (entry, text) = row.map_err(SqliteError::from_driver)?;
            let cursor = Cursor(entry.id.unsigned_abs().into());
            self.bytes += entry.bytes.len();
            if text.starts_with(&prefix)
                && let Some(identity) = Identity::from_text(&text)
                && let Some(live) = entry.live(now)
            {
                let inspect = |(record, ttl)| protocol::inspect(Some(Stored { record: &record, left: Some(ttl) }));
                found.push(Found { identity, reply: live.map_or_else(InspectReply::Corrupt, inspect) });
            }
            if count == MAX_PAGE_ROWS || self.is_full() {
                return Ok(Page { found, next: Some(cursor) });
            }
        }
        Ok(Page { found, next: None })
    }

    /// Inserts a row and deletes it again, so that the transaction fails wherever a claim would.
    pub(crate) fn touch(&mut self) -> Result<(), SqliteError> {
        let now = now();
        self.sweep(SWEPT_PER_INSERT, now)?;
        // No identity is empty.
        self.write(INSERT, ("", now, [0_u8; 128]), now)?;
        self.write(DELETE, [self.connection.last_insert_rowid()], now)
    }

    pub(crate) fn uses_wal(&self) -> Result<bool, SqliteError> {
        let mode = self.find("PRAGMA journal_mode", [], |row| row.get::<_, String>(0))?;
        Ok(mode.as_deref() == Some("wal"))
    }

    fn find<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, SqliteError> {
        let found = self.connection.prepare_cached(sql).and_then(|mut statement| statement.query_row(params, decode));
        found.optional().map_err(SqliteError::from_driver)
    }

    fn write(&mut self, sql: &str, params: impl Params, now: i64) -> Result<(), SqliteError> {
        if let Some(error) = &self.write_error {
            return Err(error.clone());
        }
        if now < EARLIEST_TIME {
            return Err(SqliteError::unavailable("the system clock is before 2026; wait until it has been set"));
        }
        self.has_written = true;
        let written = self.connection.prepare_cached(sql).and_then(|mut statement| statement.execute(params));
        written.map(drop).map_err(SqliteError::from_driver)
    }
}

/// Returns the Unix time in milliseconds. It is read under the lock, so that it follows the order of the transactions.
pub(crate) fn now() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
