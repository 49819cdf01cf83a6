//! The fixture format, and raw access to the servers that hold the records.

use serde::{Deserialize, Serialize};
use test_support::{RedisServer, Reply};

/// Records of one release, and what that release returned for duplicates of the calls that wrote them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fixture {
    pub case: String,
    pub records: Vec<Row>,
    pub expected: Vec<String>,
}

/// One Redis key or Postgres row.
#[derive(Debug, Serialize, Deserialize)]
pub struct Row {
    pub key: String,
    /// The stored bytes as Latin-1, which is lossless and keeps the header readable.
    pub value: String,
    /// The remaining TTL in milliseconds.
    pub ttl: i64,
}

impl Row {
    pub fn new(key: String, bytes: &[u8], ttl: i64) -> Self {
        Self { key, value: bytes.iter().copied().map(char::from).collect(), ttl }
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.value.chars().map(|char| u8::try_from(char).expect("Latin-1")).collect()
    }
}

/// A server whose records can be accessed without idem.
pub trait Server {
    /// Returns all records, sorted by key.
    fn dump(&self) -> impl Future<Output = Vec<Row>>;

    /// Replaces all records.
    fn load(&self, rows: &[Row]) -> impl Future<Output = ()>;
}

impl Server for RedisServer {
    async fn dump(&self) -> Vec<Row> {
        let Ok(Reply::Array(keys)) = self.command(&["KEYS", "*"]) else { panic!("KEYS failed") };
        let mut keys: Vec<_> = keys.iter().map(|key| key.text().expect("a key")).collect();
        keys.sort();
        let row = |key: String| {
            let Ok(Reply::Bulk(Some(bytes))) = self.command(&["GET", &key]) else { panic!("GET failed") };
            let ttl = self.command(&["PTTL", &key]).expect("PTTL").int().expect("an integer");
            Row::new(key, &bytes, ttl)
        };
        keys.into_iter().map(row).collect()
    }

    async fn load(&self, rows: &[Row]) {
        self.accepts(&["FLUSHDB"]).expect("FLUSHDB");
        for row in rows {
            let (bytes, ttl) = (row.bytes(), row.ttl.to_string());
            self.accepts(&[&b"SET"[..], row.key.as_bytes(), &bytes, b"PX", ttl.as_bytes()]).expect("SET");
        }
    }
}
