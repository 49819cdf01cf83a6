//! Reads and writes one record directly on the server, bypassing the store.

use sqlx::{PgPool, Row};
use test_support::{Client, Reply};
use tokio::runtime::Runtime;

/// The bytes of a record and its remaining TTL in milliseconds, which is `None` if it never expires.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Held {
    pub(crate) raw: Vec<u8>,
    pub(crate) left: Option<u64>,
}

pub(crate) trait Place {
    fn read(&mut self) -> Option<Held>;
    fn write(&mut self, held: Option<&Held>);
}

pub(crate) struct RedisKey {
    pub(crate) server: Client,
    pub(crate) key: String,
}

impl Place for RedisKey {
    fn read(&mut self) -> Option<Held> {
        let raw = match self.server.call(&["GET", &self.key]).expect("GET") {
            Reply::Bulk(raw) => raw?,
            other => panic!("{other:?}"),
        };
        let left = self.server.call(&["PTTL", &self.key]).expect("PTTL").int().expect("an integer");
        Some(Held { raw, left: u64::try_from(left).ok() })
    }

    fn write(&mut self, held: Option<&Held>) {
        let key = self.key.as_bytes();
        let written = match held {
            None => self.server.call(&[b"DEL", key]),
            Some(Held { raw, left: None }) => self.server.call(&[b"SET", key, raw]),
            Some(Held { raw, left: Some(left) }) => {
                self.server.call(&[b"SET", key, raw, b"PX", left.max(&1).to_string().as_bytes()])
            }
        };
        written.expect("a reply");
    }
}

pub(crate) struct PostgresRow<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) pool: &'a PgPool,
    pub(crate) identity: String,
}

/// The TTL that stands in for no expiry, because every record in Postgres has one.
const LONG: u64 = 100 * 86_400_000;

const READ: &str = "
    SELECT record, (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint AS life
    FROM idem_records WHERE identity = $1 AND expires_at > clock_timestamp()";
const WRITE: &str = "
    INSERT INTO idem_records VALUES ($1, $2, clock_timestamp() + $3 * interval '1 millisecond')
    ON CONFLICT (identity) DO UPDATE SET record = excluded.record, expires_at = excluded.expires_at";

impl Place for PostgresRow<'_> {
    fn read(&mut self) -> Option<Held> {
        let query = sqlx::query(READ).bind(&self.identity).fetch_optional(self.pool);
        let row = self.runtime.block_on(query).expect("a reply")?;
        Some(Held { raw: row.get("record"), left: u64::try_from(row.get::<i64, _>("life")).ok() })
    }

    fn write(&mut self, held: Option<&Held>) {
        let query = match held {
            None => sqlx::query("DELETE FROM idem_records WHERE identity = $1").bind(&self.identity),
            Some(Held { raw, left }) => {
                let left = i64::try_from(left.unwrap_or(LONG)).expect("the TTL fits in an `i64`");
                sqlx::query(WRITE).bind(&self.identity).bind(raw).bind(left)
            }
        };
        self.runtime.block_on(query.execute(self.pool)).expect("a reply");
    }
}
