//! Raw access to the rows of a SQLite store, and the calls behind the fixture of a whole file.

use idem::{Engine, with_engine};
use rusqlite::Connection;

use crate::fixture::{Row, Server};
use crate::{compressed, http, keys};

/// The current Unix time in milliseconds.
const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

impl Server for Connection {
    async fn dump(&self) -> Vec<Row> {
        let select = format!("SELECT identity, record, expires_at - {NOW} FROM idem_records ORDER BY identity");
        let mut select = self.prepare(&select).expect("SELECT");
        let rows = select.query_map([], |row| Ok(Row::new(row.get(0)?, &row.get::<_, Vec<u8>>(1)?, row.get(2)?)));
        rows.and_then(Iterator::collect).expect("SELECT")
    }

    async fn load(&self, rows: &[Row]) {
        self.execute("DELETE FROM idem_records", []).expect("DELETE");
        let insert = format!("INSERT INTO idem_records (identity, record, expires_at) VALUES (?1, ?2, {NOW} + ?3)");
        for row in rows {
            self.execute(&insert, (&row.key, row.bytes(), row.ttl)).expect("INSERT");
        }
    }
}

/// Gives each of the file's `rows` the TTL that it had when it was dumped.
pub fn restart_ttls(file: &Connection, rows: &[Row]) {
    let update = format!("UPDATE idem_records SET expires_at = {NOW} + ?2 WHERE identity = ?1");
    for row in rows {
        assert_eq!(file.execute(&update, (&row.key, row.ttl)), Ok(1), "{}", row.key);
    }
}

/// Makes calls with each key shape, compressed results and HTTP responses.
pub async fn call_all(engine: &Engine) -> Vec<String> {
    let mut results = with_engine(engine.clone(), keys::call_all()).await;
    results.extend(compressed::call_all(engine).await);
    results.extend(http::call_all(engine).await);
    results
}
