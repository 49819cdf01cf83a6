//! Installing the table.

use futures_util::future::join_all;
use idem_queue::outbox::{SCHEMA, enqueue};
use tokio::time::timeout;

use super::Outbox;
use crate::ms;
use crate::suite::numbers;

/// The script of 0.1.21.
const PREVIOUS_SCHEMA: &str = include_str!("../../../../tests/compat/fixtures/8e63eae/outbox.sql");

#[tokio::test]
async fn the_script_runs_concurrently_beside_open_transactions_and_the_previous_release() {
    let Some(outbox) = Outbox::start().await else { return };
    let install = format!("{SCHEMA} SELECT pg_sleep(0.02)");
    for before in ["", PREVIOUS_SCHEMA] {
        outbox.execute(&format!("DROP TABLE idem_outbox; {before}")).await;
        join_all((0..6).map(|_| outbox.execute(&install))).await;
        let mut open = outbox.pool.begin().await.unwrap();
        enqueue(&mut open, "q", &numbers(1)[0]).await.unwrap();
        timeout(ms(20_000), outbox.execute(SCHEMA)).await.expect("it takes no table lock");
        open.commit().await.unwrap();
        outbox.execute(PREVIOUS_SCHEMA).await;
        assert_eq!(outbox.rows().await, 1);
        assert_eq!(outbox.number("SELECT count(*) FROM pg_indexes WHERE tablename = 'idem_outbox'").await, 2);
    }
}

#[tokio::test]
async fn a_new_table_hides_none_that_the_role_can_write_to() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.execute("CREATE ROLE app; CREATE SCHEMA AUTHORIZATION app; GRANT INSERT ON idem_outbox TO app").await;
    let install = format!("SET LOCAL ROLE app; {SCHEMA}");
    let error = sqlx::raw_sql(sqlx::AssertSqlSafe(&*install)).execute(&outbox.pool).await.unwrap_err();
    assert!(error.to_string().contains("app.idem_outbox would hide"), "{error}");
    outbox.execute(&format!("REVOKE INSERT ON idem_outbox FROM app; {install} TABLE app.idem_outbox")).await;
}

#[tokio::test]
async fn supabases_api_roles_get_no_privilege_on_a_new_table() {
    let Some(outbox) = Outbox::start().await else { return };
    let privileged = || {
        let query = "SELECT string_agg(DISTINCT rolname, ' ') FROM pg_class, aclexplode(relacl), pg_roles \
            WHERE relname LIKE 'idem%' AND grantee = pg_roles.oid AND rolname <> 'postgres'";
        outbox.postgres.psql(query).unwrap()
    };
    for role in ["service_role", "anon", "authenticated"] {
        let grant = |kind| format!("ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO {role}");
        outbox.execute(&format!("CREATE ROLE {role}; {}; {}", grant("TABLES"), grant("SEQUENCES"))).await;
        outbox.execute(&format!("DROP TABLE idem_outbox; {SCHEMA}")).await;
        assert_eq!(privileged(), "service_role");
    }

    // An existing table keeps its grants until the upgrade step revokes them.
    outbox.execute(&format!("DROP TABLE idem_outbox; {PREVIOUS_SCHEMA} {SCHEMA}")).await;
    assert_eq!(privileged(), "anon authenticated service_role");
    outbox.execute("REVOKE ALL ON idem_outbox, idem_outbox_id_seq FROM anon, authenticated").await;
    assert_eq!(privileged(), "service_role");

    outbox.execute("DROP TABLE idem_outbox; GRANT CREATE ON SCHEMA public TO authenticated").await;
    outbox.execute(&format!("SET LOCAL ROLE authenticated; {SCHEMA} TABLE idem_outbox")).await;
}
