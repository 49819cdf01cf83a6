//! A `search_path` that leads to more than one `idem_records`.

use idem::postgres::SCHEMA;
use sqlx::{Executor as _, PgPool};

use crate::support::{Db, PREVIOUS_SCHEMA, engine, pool, ship};

/// Starts a server whose role `app` can write to the table in `public`.
async fn start() -> Option<Db> {
    let db = Db::start(&[]).await?;
    db.run("CREATE ROLE app LOGIN; GRANT ALL ON SCHEMA public TO app; GRANT ALL ON idem_records TO app").await;
    Some(db)
}

fn app(db: &Db) -> PgPool {
    pool(&db.server.url().replace("postgres@", "app@"))
}

/// Creates `schema` with idem's tables, and puts it on the role's path in front of `public`.
async fn add_tenant(db: &Db, schema: &str) {
    db.run(&format!(
        "CREATE SCHEMA {schema}; SET LOCAL search_path = {schema}, public; {PREVIOUS_SCHEMA};
         GRANT ALL ON SCHEMA {schema} TO app; GRANT ALL ON idem_records TO app;
         ALTER ROLE app SET search_path = {schema}, public"
    ))
    .await;
}

async fn assert_refuses_to_install(pool: &PgPool, existing: &str) {
    let error = pool.execute(SCHEMA).await.expect_err("a second table").to_string();
    assert!(error.contains(&format!("take the place of {existing}.idem_records")), "{error}");
}

async fn assert_not_ready(pool: &PgPool, schemas: &str) {
    let error = engine(pool).ready().await.expect_err("two tables").to_string();
    assert!(error.contains(&format!("in both {schemas},")), "{error}");
}

async fn is_replayed(pool: &PgPool) -> bool {
    let engine = engine(pool);
    engine.ready().await.expect("one table");
    ship(&engine, "order").await.expect("a result").is_replayed()
}

#[tokio::test]
async fn a_schema_that_is_named_like_the_role_does_not_hide_the_table() {
    let Some(db) = start().await else { return };
    let app = app(&db);
    assert!(!is_replayed(&app).await);
    db.run("CREATE SCHEMA AUTHORIZATION app").await;
    assert_refuses_to_install(&app, "public").await;
    assert!(is_replayed(&app).await);

    app.execute(PREVIOUS_SCHEMA).await.unwrap();
    assert_not_ready(&app, "app and public").await;
}

#[tokio::test]
async fn a_role_that_loses_usage_does_not_start_on_another_table() {
    let Some(db) = start().await else { return };
    let schema = r#""Big ""shop"", 1""#;
    add_tenant(&db, schema).await;
    let app = app(&db);
    assert_not_ready(&app, &format!("{schema} and public")).await;
    db.run(&format!("REVOKE USAGE ON SCHEMA {schema} FROM app")).await;
    assert_not_ready(&app, &format!("{schema} and public")).await;

    db.run("DROP TABLE public.idem_records").await;
    assert_refuses_to_install(&app, schema).await;
}

#[tokio::test]
async fn the_path_is_read_as_postgres_reads_it() {
    let Some(db) = start().await else { return };
    add_tenant(&db, "shop").await;
    let with_path = |path: &str| pool(&format!("{}?options[search_path]={path}", db.server.url()));
    assert_not_ready(&with_path("missing,SHOP,Public"), "public and shop").await;
    for path in ["shop,shop", "shop,%22Public%22"] {
        engine(&with_path(path)).ready().await.expect(path);
    }
}

#[tokio::test]
async fn a_second_service_installs_in_front_of_a_table_that_it_cannot_write_to() {
    let Some(db) = start().await else { return };
    assert!(!is_replayed(&db.pool).await);
    db.run("REVOKE ALL ON idem_records FROM app; GRANT SELECT ON idem_records TO app").await;
    db.run("CREATE SCHEMA AUTHORIZATION app").await;
    let app = app(&db);
    app.execute(SCHEMA).await.unwrap();
    assert!(!is_replayed(&app).await);
}

#[tokio::test]
async fn a_role_that_cannot_read_the_catalog_is_ready() {
    let Some(db) = start().await else { return };
    db.run("REVOKE SELECT ON pg_namespace FROM PUBLIC").await;
    engine(&app(&db)).ready().await.unwrap();
}

#[tokio::test]
async fn each_upgrade_step_for_tenants_keeps_the_records_of_both_tables() {
    let revoke = "REVOKE ALL ON public.idem_records FROM app";
    let move_tables =
        "ALTER TABLE public.idem_records SET SCHEMA main; ALTER TABLE public.idem_versions SET SCHEMA main";
    for step in [revoke, move_tables] {
        let Some(db) = start().await else { return };
        add_tenant(&db, "shop").await;
        let tenant = app(&db);
        let main = pool(&format!("{}?options[search_path]=main,public", db.server.url()));
        let running = [engine(&tenant), engine(&main)];
        for engine in &running {
            assert!(!ship(engine, "order").await.unwrap().is_replayed());
        }
        assert_not_ready(&tenant, "public and shop").await;

        db.run(&if step == revoke { step.to_owned() } else { format!("CREATE SCHEMA main; {step}") }).await;
        for (engine, pool) in running.iter().zip([&tenant, &main]) {
            assert!(ship(engine, "order").await.unwrap().is_replayed());
            for schema in [SCHEMA, PREVIOUS_SCHEMA] {
                pool.execute(schema).await.unwrap();
                assert!(is_replayed(pool).await);
            }
        }
    }
}
