//! What `Engine::preflight` reports about the table, and which roles can run it.

use idem::Engine;

use crate::schema::PARTITION;
use crate::support::{Db, SECOND_SCHEMA, engine, pool, ship};

const TABLE: &str = "CREATE TABLE idem_records (identity text NOT NULL, record bytea, expires_at timestamptz)";
const REPAIR: &str = "ALTER TABLE idem_records ADD PRIMARY KEY (identity)";

async fn warnings(engine: &Engine) -> Vec<String> {
    engine.preflight().await.expect("the store is ready").warnings().to_vec()
}

/// Creates the table without a key, applies `setup`, and returns whether preflight names the repair.
async fn warns(db: &Db, partitioning: &str, setup: &str) -> bool {
    db.run(&format!("DROP TABLE idem_records; {TABLE} {partitioning}; {setup}")).await;
    warnings(&engine(&db.pool)).await.iter().any(|warning| warning.contains(REPAIR))
}

#[tokio::test]
async fn a_lost_primary_key_is_a_warning_that_names_the_repair() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = engine(&db.pool);
    assert_eq!(warnings(&engine).await, [""; 0]);

    // The key of another schema's table does not count.
    db.run(&format!("CREATE SCHEMA tenant; SET LOCAL search_path = tenant; {}", idem::postgres::SCHEMA)).await;
    db.run("ALTER TABLE idem_records DROP CONSTRAINT idem_records_pkey").await;
    assert!(matches!(&warnings(&engine).await[..], [warning] if warning.contains(REPAIR)));
    ship(&engine, "order").await.expect("calls still work");

    // Nor does the lack of one.
    db.run(&format!("{REPAIR}; ALTER TABLE tenant.idem_records DROP CONSTRAINT idem_records_pkey")).await;
    assert_eq!(warnings(&engine).await, [""; 0]);
}

#[tokio::test]
async fn only_an_index_that_rejects_every_duplicate_replaces_the_primary_key() {
    let Some(db) = Db::start(&[]).await else { return };
    for (setup, expected) in [
        ("CREATE UNIQUE INDEX ON idem_records (identity)", false),
        ("CREATE UNIQUE INDEX ON idem_records (identity) INCLUDE (expires_at)", false),
        ("ALTER TABLE idem_records ADD EXCLUDE USING hash (identity WITH =)", false),
        ("CREATE INDEX ON idem_records (identity)", true),
        ("CREATE UNIQUE INDEX ON idem_records (expires_at)", true),
        ("CREATE UNIQUE INDEX ON idem_records (identity, expires_at)", true),
        ("CREATE UNIQUE INDEX ON idem_records (identity) WHERE record <> ''", true),
        ("ALTER TABLE idem_records ADD PRIMARY KEY (identity) DEFERRABLE", true),
    ] {
        assert_eq!(warns(&db, "", setup).await, expected, "{setup}");
    }

    // A concurrent build that finds duplicates leaves an invalid index behind.
    assert!(warns(&db, "", "INSERT INTO idem_records VALUES ('a'), ('a')").await);
    db.server.psql("CREATE UNIQUE INDEX CONCURRENTLY ON idem_records (identity)").unwrap_err();
    assert_eq!(warnings(&engine(&db.pool)).await.len(), 1);
}

#[tokio::test]
async fn a_partitioned_table_needs_a_key_that_holds_across_its_partitions() {
    const HALVES: &str = "
        CREATE TABLE a PARTITION OF idem_records FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE b PARTITION OF idem_records FOR VALUES WITH (MODULUS 2, REMAINDER 1)";
    const ONE_KEY: &str = "ALTER TABLE a ADD PRIMARY KEY (identity)";
    const BOTH_KEYS: &str = "ALTER TABLE a ADD PRIMARY KEY (identity); ALTER TABLE b ADD PRIMARY KEY (identity)";
    let Some(db) = Db::start(&[]).await else { return };
    db.run(PARTITION).await;
    assert_eq!(warnings(&engine(&db.pool)).await, [""; 0]);
    for (by, keys, expected) in [
        ("identity", BOTH_KEYS, false),
        ("split_part(identity, ':', 1)", BOTH_KEYS, false),
        ("identity", ONE_KEY, true),
        ("expires_at", BOTH_KEYS, true),
    ] {
        let is_warned = warns(&db, &format!("PARTITION BY HASH ({by})"), &format!("{HALVES}; {keys}")).await;
        assert_eq!(is_warned, expected, "{by}: {keys}");
    }
}

#[tokio::test]
async fn a_role_with_restricted_catalogs_passes_preflight() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(&format!("DROP ROUTINE idem_claim; {SECOND_SCHEMA}")).await;
    db.run("CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO app").await;
    db.run("REVOKE SELECT ON pg_index, pg_attribute, pg_partitioned_table FROM PUBLIC").await;
    let engine = engine(&pool(&db.server.url().replace("postgres@", "app@")));
    assert_eq!(warnings(&engine).await, [""; 0]);

    db.run("REVOKE EXECUTE ON FUNCTION pg_get_functiondef FROM PUBLIC").await;
    let report = engine.preflight().await.unwrap();
    assert!(report.suggestion.is_some(), "it still finds schema 2");
}

#[tokio::test]
async fn the_key_is_checked_beside_the_array_operators_of_intarray() {
    const PARTS: &str = "CREATE TABLE a PARTITION OF idem_records (PRIMARY KEY (identity)) \
        FOR VALUES WITH (MODULUS 1, REMAINDER 0)";
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE EXTENSION intarray").await;
    assert_eq!(warnings(&engine(&db.pool)).await, [""; 0]);
    assert!(warns(&db, "", "").await);
    assert!(!warns(&db, "PARTITION BY HASH (identity)", PARTS).await);
    assert!(warns(&db, "PARTITION BY HASH (identity, expires_at)", PARTS).await);
}

#[tokio::test]
async fn an_sql_error_fails_preflight_only_if_it_would_fail_calls() {
    let Some(db) = Db::start(&[]).await else { return };
    // A table that shadows a catalog makes the query for the key invalid.
    db.run("CREATE SCHEMA shadow; CREATE TABLE shadow.pg_index ()").await;
    // The query for the schema version needs this function.
    db.run("REVOKE EXECUTE ON FUNCTION textregexeq FROM PUBLIC").await;
    db.run("CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA shadow TO app").await;
    db.run("ALTER ROLE app SET search_path = public, shadow, pg_catalog").await;
    let engine = engine(&pool(&db.server.url().replace("postgres@", "app@")));
    let denied = engine.preflight().await.unwrap_err().to_string();
    assert!(denied.contains("grant"), "{denied}");

    db.run("GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO app").await;
    assert_eq!(warnings(&engine).await, [""; 0]);

    db.run("DROP TABLE idem_records").await;
    let missing = engine.preflight().await.unwrap_err().to_string();
    assert!(missing.contains("apply schema.sql"), "{missing}");
}
