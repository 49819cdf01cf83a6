//! Raw access to Postgres rows, and calls in transactions of both drivers.

use idem::Engine;
use sqlx::PgPool;

use crate::fixture::{Row, Server};
use crate::keys::stamp;

impl Server for PgPool {
    async fn dump(&self) -> Vec<Row> {
        let select = "SELECT identity, record, (extract(epoch FROM expires_at - now()) * 1000)::bigint
                      FROM idem_records ORDER BY identity";
        let rows: Vec<(String, Vec<u8>, i64)> = sqlx::query_as(select).fetch_all(self).await.expect("SELECT");
        rows.into_iter().map(|(key, bytes, ttl)| Row::new(key, &bytes, ttl)).collect()
    }

    async fn load(&self, rows: &[Row]) {
        sqlx::query("DELETE FROM idem_records").execute(self).await.expect("DELETE");
        for row in rows {
            let insert = sqlx::query("INSERT INTO idem_records VALUES ($1, $2, now() + $3 * interval '1 millisecond')");
            insert.bind(&row.key).bind(row.bytes()).bind(row.ttl).execute(self).await.expect("INSERT");
        }
    }
}

/// Commits one call with each driver and returns the results.
pub async fn call_all(engine: &Engine, pool: &PgPool, url: &str) -> Vec<String> {
    let call = |key: &str| engine.operation("book").key(key).fingerprint(&5);
    let mut tx = pool.begin().await.expect("BEGIN");
    let first = call("sqlx").run_in(&mut *tx, async |_, _| stamp()).await;
    tx.commit().await.expect("COMMIT");

    let (mut client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    let mut tx = client.transaction().await.expect("BEGIN");
    let second = call("tokio-postgres").run_in(&mut tx, async |_, _| stamp()).await;
    tx.commit().await.expect("COMMIT");
    vec![format!("{first:?}"), format!("{second:?}")]
}
