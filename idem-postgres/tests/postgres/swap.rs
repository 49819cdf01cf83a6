//! `idem_swap` behaves like the statement that it had in schema 2, which earlier releases rely on.

use sqlx::error::DatabaseError;
use sqlx::{AssertSqlSafe, Executor, PgConnection};

use crate::support::{Db, SECOND_SCHEMA};

const FUNCTION: &str = "SELECT idem_swap($1, $2, $3, $4, $5)";
const INLINE: &str = include_str!("../../src/store/swap.sql");
const ACTIONS: [&str; 4] = ["read", "delete", "put", "claim"];
const ROWS: &str = "INSERT INTO idem_records
    VALUES ('live', 'old', now() + interval '10 hours'), ('expired', 'old', now() - interval '10 hours')";

/// Sends an identity, an expected row, an action and a record, with a TTL of five hours. Fails with the SQLSTATE.
async fn swap(connection: &mut PgConnection, sql: &str, request: [&[u8]; 4]) -> Result<Vec<u8>, String> {
    let query = request.into_iter().fold(sqlx::query_scalar(AssertSqlSafe(sql)), sqlx::query::QueryScalar::bind);
    let reply = query.bind(b"18000000".as_slice()).fetch_one(connection).await;
    reply.map_err(|error| error.as_database_error().and_then(DatabaseError::code).expect("a SQLSTATE").into_owned())
}

/// Returns the reply to `request` and the rows that it would leave, with times in whole hours.
async fn effect(db: &Db, sql: &str, request: [&[u8]; 4]) -> (Vec<u8>, Vec<String>) {
    let mut tx = db.pool.begin().await.expect("a transaction");
    let mut reply = swap(&mut tx, sql, request).await.expect("a reply");
    if let Some(ttl) = reply.get_mut(6..14) {
        let hours = i64::from_be_bytes((&*ttl).try_into().expect("eight bytes")) / 3_600_000;
        ttl.copy_from_slice(&hours.to_be_bytes());
    }
    let rows = "SELECT concat(identity, record, date_trunc('hour', expires_at - now())) FROM idem_records ORDER BY 1";
    let rows = sqlx::query_scalar(rows).fetch_all(&mut *tx).await.expect("the rows");
    if reply[0] == 1 {
        let level: String = sqlx::query_scalar("SHOW synchronous_commit").fetch_one(&mut *tx).await.expect("a setting");
        assert_eq!(level, "on");
    }
    tx.rollback().await.expect("a rollback");
    (reply, rows)
}

#[test]
fn the_inline_statement_is_the_body_of_the_function_in_schema_2() {
    let words = |sql: &str| sql.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words(SECOND_SCHEMA).contains(&words(INLINE)));
}

#[tokio::test]
async fn both_forms_give_the_same_reply_and_rows_for_every_request() {
    let Some(db) = Db::start(&["synchronous_commit=off"]).await else { return };
    db.run(ROWS).await;
    let xmin: Vec<u8> = sqlx::query_scalar("SELECT xidsend(xmin) FROM idem_records").fetch_one(&db.pool).await.unwrap();
    let versions: [&[u8]; 4] = [b"", &xmin, b"old", b"other"];
    // No lock, and the locks of a call with `tx` in this schema and in schema 1.
    for lock in ["SELECT $1", "SELECT idem_claim($1)", "SELECT pg_advisory_xact_lock(hashtextextended($1, 0))"] {
        for key in ["absent", "live", "expired"] {
            let mut holder = db.pool.begin().await.unwrap();
            sqlx::query(lock).bind(key).execute(&mut *holder).await.unwrap();
            for (expected, action) in versions.into_iter().flat_map(|version| ACTIONS.map(|action| (version, action))) {
                for record in ["", "new"] {
                    let request = [key.as_bytes(), expected, action.as_bytes(), record.as_bytes()];
                    let inline = effect(&db, INLINE, request).await;
                    assert_eq!(effect(&db, FUNCTION, request).await, inline, "{action} {key} {expected:?}: {lock}");
                }
            }
            holder.rollback().await.unwrap();
        }
    }
}

#[tokio::test]
async fn every_request_fails_wherever_a_write_would() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(&format!("{ROWS}; CREATE ROLE app; GRANT ALL ON idem_records TO app")).await;
    let revoke = |privilege| (format!("REVOKE {privilege} ON idem_records FROM app; SET LOCAL ROLE app"), "42501");
    let denials = ["SELECT", "INSERT", "UPDATE", "DELETE"].map(revoke);
    for (obstacle, sqlstate) in denials.into_iter().chain([("SET TRANSACTION READ ONLY".to_owned(), "25006")]) {
        for (key, action) in ["absent", "live"].into_iter().flat_map(|key| ACTIONS.map(|action| (key, action))) {
            let mut tx = db.pool.begin().await.unwrap();
            tx.execute(AssertSqlSafe(obstacle.as_str())).await.unwrap();
            let reply = swap(&mut tx, FUNCTION, [key, "", action, "new"].map(str::as_bytes)).await;
            assert_eq!(reply, Err(sqlstate.to_owned()), "{action} {key}: {obstacle}");
            tx.rollback().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_read_fails_on_a_table_that_cannot_be_updated() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("ALTER TABLE idem_records REPLICA IDENTITY NOTHING; CREATE PUBLICATION everything FOR ALL TABLES").await;
    let mut connection = db.pool.acquire().await.unwrap();
    assert_eq!(swap(&mut connection, FUNCTION, ["", "", "read", ""].map(str::as_bytes)).await, Err("55000".to_owned()));
}
