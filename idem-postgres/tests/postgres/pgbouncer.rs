//! The documented setups for pgbouncer. Set `IDEM_PGBOUNCER` to test another version than the installed one.

use futures_util::future::join_all;
use idem::Engine;
use idem::postgres::{PostgresStore, SCHEMA};
use sqlx::{Executor, PgPool, Row};
use test_support::postgres::PgBouncer;

use crate::support::{Db, LIMIT, capture, engine, pool, ship, ship_in, url};

/// Sends 4,000 concurrent queries of two kinds outside a transaction, and checks that each gets its own answer.
async fn query_like_a_service(pool: &PgPool) {
    let clients = (0..8).map(async |client| {
        for number in 2..502_i64 {
            let (sql, expected) =
                if client % 2 == 0 { ("SELECT $1::int8 + 1", number + 1) } else { ("SELECT $1::int8 * 2", number * 2) };
            let answer: i64 = sqlx::query_scalar(sql).bind(number).fetch_one(pool).await.expect("an answer");
            assert_eq!(answer, expected, "{sql}");
        }
    });
    join_all(clients).await;
}

#[tokio::test]
async fn in_the_manuals_setup_the_services_queries_get_their_own_answers_beside_idems() {
    for has_group_commit in [false, true] {
        let Some(db) = Db::start(&[]).await else { return };
        let Some(bouncer) = PgBouncer::as_documented_or_skip(&db.server) else { return };
        let pool = pool(&url(bouncer.port()));
        pool.execute(SCHEMA).await.unwrap();
        let store = PostgresStore::new(&pool);
        let store = if has_group_commit { store.group_commit() } else { store };
        let engine = Engine::builder(store).store_timeout(LIMIT).build().unwrap();
        engine.ready().await.unwrap();
        let calls = (0..40).map(async |order| {
            for replayed in [false, true] {
                assert_eq!(ship(&engine, &order.to_string()).await.unwrap().is_replayed(), replayed);
                let mut tx = pool.begin().await.unwrap();
                assert_eq!(capture(&mut tx, &order.to_string(), 1).await.unwrap().is_replayed(), replayed);
                tx.commit().await.unwrap();
            }
        });
        tokio::join!(join_all(calls), query_like_a_service(&pool));
        assert_eq!(db.count("*").await, 40);

        db.run("UPDATE idem_records SET expires_at = now() - interval '1 minute'").await;
        pool.execute("CALL idem_sweep()").await.unwrap();
        assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 0);
    }
}

#[tokio::test]
async fn in_the_manuals_setup_the_services_statements_work_on_tokio_postgres() {
    let Some(db) = Db::start(&[]).await else { return };
    let Some(bouncer) = PgBouncer::as_documented_or_skip(&db.server) else { return };
    let clients = (0..4_i64).map(async |addend| {
        let (client, connection) = tokio_postgres::connect(&url(bouncer.port()), tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        for number in 0..50_i64 {
            let row = client.query_one(&format!("SELECT $1::int8 + {addend}"), &[&number]).await.unwrap();
            assert_eq!(row.get::<_, i64>(0), number + addend);
        }
    });
    join_all(clients).await;
}

#[tokio::test]
async fn a_restart_and_reconnect_replace_the_statements_whose_result_a_migration_has_changed() {
    let Some(db) = Db::start(&[]).await else { return };
    let Some(bouncer) = PgBouncer::as_documented_or_skip(&db.server) else { return };
    db.pay("order").await;
    let pool = pool(&url(bouncer.port()));
    let columns = async |pool: &PgPool| sqlx::query("SELECT * FROM payments").fetch_one(pool).await.unwrap().len();
    assert_eq!(join_all((0..8).map(|_| columns(&pool))).await, [3; 8]);

    db.run("ALTER TABLE payments ADD note text").await;
    pool.close().await;
    bouncer.admin("RECONNECT").unwrap();
    let restarted = crate::support::pool(&url(bouncer.port()));
    assert_eq!(join_all((0..8).map(|_| columns(&restarted))).await, [4; 8]);
}

#[tokio::test]
async fn calls_work_through_pgbouncer_without_a_statement_cache() {
    let Some(db) = Db::start(&[]).await else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&db.server) else { return };
    let pool = pool(&format!("{}?statement-cache-capacity=0", url(bouncer.port())));
    let engine = engine(&pool);
    engine.ready().await.unwrap();
    for replayed in [false, true] {
        let calls = (0..24).map(async |order| {
            let mut tx = pool.begin().await.unwrap();
            assert_eq!(ship_in(&engine, &mut tx, &format!("tx-{order}")).await.unwrap().is_replayed(), replayed);
            tx.commit().await.unwrap();
            assert_eq!(ship(&engine, &format!("store-{order}")).await.unwrap().is_replayed(), replayed);

            let (mut client, connection) =
                tokio_postgres::connect(&url(bouncer.port()), tokio_postgres::NoTls).await.unwrap();
            tokio::spawn(connection);
            let mut tx = client.transaction().await.unwrap();
            let call = engine.operation("orders.pack").key(&order);
            let outcome = call.run_in(&mut tx, async |_, _| Ok::<idem::Outcome<()>, idem::Error>(().into())).await;
            assert_eq!(outcome.unwrap().is_replayed(), replayed);
            tx.commit().await.unwrap();
        });
        join_all(calls).await;
    }
}

#[tokio::test]
async fn calls_leave_no_session_state_behind() {
    let Some(db) = Db::start(&[]).await else { return };
    let Some(bouncer) = PgBouncer::start_or_skip(&db.server) else { return };
    let pool = pool(&format!("{}?statement-cache-capacity=0", url(bouncer.port())));
    let engine = engine(&pool);
    let state = async || {
        let query = "
            SELECT name FROM pg_settings
            WHERE source = 'session' AND name NOT IN ('TimeZone', 'DateStyle', 'client_encoding', 'application_name')
            UNION SELECT name FROM pg_prepared_statements UNION SELECT name FROM pg_cursors
            UNION SELECT locktype FROM pg_locks WHERE locktype = 'advisory'";
        let mut found = Vec::<String>::new();
        // Two open transactions reach both server connections.
        for mut tx in [pool.begin().await.unwrap(), pool.begin().await.unwrap()] {
            found.extend(tx.fetch_all(query).await.unwrap().iter().map(|row| row.get(0)));
        }
        found
    };
    let shipped = ship(&engine, "store").await;
    assert_eq!(state().await, [""; 0]);
    shipped.unwrap();
    let mut tx = pool.begin().await.unwrap();
    ship_in(&engine, &mut tx, "tx").await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(state().await, [""; 0]);
}
