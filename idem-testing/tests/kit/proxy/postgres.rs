//! Handlers on sqlx.

use anyhow::Result;
use idem::testing::{Failure, Simulation, proxy};
use idem::{Outcome, idempotent};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, Executor as _, PgConnection, PgPool};
use test_support::Postgres;
use tokio::sync::Mutex;

use crate::bank::assert_fails;

const SHIP: &str = "INSERT INTO shipments DEFAULT VALUES";

async fn proxied(server: &Postgres) -> PgConnectOptions {
    let options: PgConnectOptions = server.url().parse().unwrap();
    let address = proxy("postgres", (options.get_host(), options.get_port())).await;
    options.host("127.0.0.1").port(address.port())
}

#[idempotent(name = "postgres.capture", key = order, tx = tx)]
async fn capture(tx: &mut PgConnection, order: u32, ships: bool) -> Result<Outcome<()>> {
    if ships {
        tx.execute(SHIP).await?;
    }
    Ok(().into())
}

fn explore(server: &Postgres, ships_in_body: bool) -> Result<usize, Failure> {
    server.psql(idem::postgres::SCHEMA).unwrap();
    server.psql("CREATE TABLE shipments ()").unwrap();
    Simulation::with_io(async |_| {
        let db = PgPool::connect(&server.url()).await.unwrap();
        db.execute("TRUNCATE idem_records, shipments").await.unwrap();
        db
    })
    .app(async |_, _| PgPool::connect_with(proxied(server).await).await.unwrap())
    .explore(
        async |(pool, _)| {
            let mut tx = pool.begin().await?;
            let captured = capture(&mut tx, 1, ships_in_body).await?;
            tx.commit().await?;
            if !ships_in_body && !captured.is_replayed() {
                pool.execute(SHIP).await?;
            }
            anyhow::Ok(())
        },
        async |(_, db), ()| {
            let shipments = db.fetch_all("TABLE shipments").await.unwrap();
            assert_eq!(shipments.len(), 1, "not shipped once");
        },
    )
}

#[test]
fn finds_a_write_after_the_commit() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    assert_fails(explore(&server, false), "not shipped once");
}

#[test]
fn accepts_a_write_before_the_commit() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    explore(&server, true).unwrap();
}

#[test]
fn explains_that_a_bare_connection_does_not_reconnect() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    let connect = async || PgConnection::connect_with(&proxied(&server).await).await.unwrap();
    let simulation = Simulation::with_io(async |_| ()).app(async |_, ()| Mutex::new(connect().await));
    let result = simulation.explore(async |(db, ())| db.lock().await.execute("SELECT").await, async |_, _| {});
    let failure = result.unwrap_err().to_string();
    for text in [r#"a request to "postgres""#, "still fails after 10 retries", "the client must reconnect"] {
        assert!(failure.contains(text), "{failure}");
    }
    assert!(!failure.contains("return `Ok`"), "{failure}");
}
