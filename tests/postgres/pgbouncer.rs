//! The documented setup for pgbouncer in transaction mode.

use futures_util::future::join_all;
use sqlx::{Executor, Row};
use test_support::postgres::PgBouncer;

use crate::support::{Db, engine, pool, ship, ship_in, url};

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
