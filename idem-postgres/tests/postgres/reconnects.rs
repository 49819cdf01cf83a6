//! The store while its address leads to a read-only server or a pooler without a server, or its login is rejected.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use idem::Engine;
use idem::postgres::{PostgresError, PostgresStore};
use idem::store::conformance::Intent;
use idem::store::{Store as _, StoreError};
use idem_core::protocol::Release;
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection as _, Executor as _, PgConnection};
use test_support::Proxy;
use test_support::postgres::PgBouncer;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connections::burst;
use crate::support::{Db, LIMIT, engine, eventually, pool, ship, url};

/// How long the store keeps read-only connections.
const PAUSE: Duration = Duration::from_millis(500);
const MAX_CONNECTIONS: u128 = 8;

/// Returns an engine without group commit, and one with it.
fn engines(address: &Proxy) -> [Engine; 2] {
    let store = || PostgresStore::new(&pool(&url(address.port())));
    let engine = |store| Engine::builder(store).store_timeout(LIMIT).build().expect("valid settings");
    [store(), store().group_commit()].map(engine)
}

async fn assert_read_only(engine: &Engine) {
    let error = ship(engine, &rand::random::<u64>().to_string()).await.expect_err("the server is read-only");
    assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("25006"), "{error:?}");
}

#[tokio::test]
async fn each_connection_is_replaced_at_most_twice_a_second() {
    let Some(db) = Db::start(&[]).await else { return };
    let standby = db.server.replica().unwrap();
    let address = Proxy::start(standby.port()).unwrap();
    for callers in [1, 16] {
        for engine in engines(&address) {
            let before = address.connections().accepted;
            let began = Instant::now();
            for _ in 0..96 / callers {
                join_all((0..callers).map(|_| assert_read_only(&engine))).await;
            }
            let opened = address.connections().accepted - before;
            let pauses = began.elapsed().as_millis() / PAUSE.as_millis();
            assert!(u128::from(opened) <= MAX_CONNECTIONS * (pauses + 2), "{opened} connections in {pauses} pauses");
        }
    }
}

#[tokio::test]
async fn a_write_is_repeated_only_on_a_new_connection_and_withdrawals_share_the_pause() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE ROLE app SUPERUSER LOGIN; ALTER ROLE app SET default_transaction_read_only = on").await;
    let store = PostgresStore::new(&pool(&db.server.url().replace("postgres@", "app@")));
    let sent = || db.server.log().unwrap().matches("in a read-only transaction").count() as u128;
    // Each pause ends with a replacement, after which a write can be repeated twice.
    let allowance = |began: Instant| 3 * (began.elapsed().as_millis() / PAUSE.as_millis() + 1);

    let began = Instant::now();
    for _ in 0..100 {
        store.claim(&Intent::new().claim()).await.unwrap_err();
    }
    assert!(sent() <= 100 + allowance(began), "{} claims", sent());

    let withdrawal = Release::unused(&Intent::new().claim());
    let (before, began) = (sent(), Instant::now());
    for _ in 0..100 {
        store.release(&withdrawal).await.unwrap_err();
    }
    assert!(sent() - before <= allowance(began), "{} withdrawals", sent() - before);

    db.run("ALTER ROLE app RESET ALL").await;
    sleep(PAUSE).await;
    for reply in join_all((0..20).map(|_| store.release(&withdrawal))).await {
        reply.unwrap();
    }
}

/// A connection dies with the runtime that opened it, and a write that finds it dead counts as abandoned.
#[test]
fn short_runtimes_can_share_a_store() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    let new_runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let options = PgPoolOptions::new().test_before_acquire(false);
    let pool = new_runtime().block_on(async { options.connect_lazy(&server.url()).unwrap() });
    let store = PostgresStore::with_pool(pool.clone()).unwrap();
    // After every fourth, the store queries the server for them, on a connection that is dead too.
    let mut abandoned = 0;
    for round in 0.. {
        if abandoned > 12 {
            break;
        }
        assert!(round < 500, "the connections outlive their runtimes");
        new_runtime().block_on(async {
            // The engine would retry a write that is in doubt, but it takes `Unavailable` for an outage.
            match store.release(&Release::unused(&Intent::new().claim())).await {
                Ok(_) => {}
                Err(StoreError::Ambiguous(_)) => abandoned += 1,
                Err(error) => panic!("{error:?}"),
            }
            // This leaves a connection in the pool. A dead one can still serve a statement whose reply is immediate.
            while pool.execute("SELECT").await.is_err() {}
            eventually("the connections are idle", async || pool.num_idle() == pool.size() as usize).await;
        });
    }
}

#[tokio::test]
async fn calls_resume_half_a_second_after_the_address_is_corrected() {
    correct_the_address("read committed").await;
}

#[tokio::test]
async fn serializable_calls_resume_half_a_second_after_the_address_is_corrected() {
    correct_the_address("serializable").await;
}

async fn correct_the_address(level: &str) {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(&format!("ALTER DATABASE postgres SET default_transaction_isolation = '{level}'")).await;
    let standby = db.server.replica().expect("a standby");
    let address = Proxy::start(standby.port()).expect("a proxy");
    for engine in engines(&address) {
        address.retarget(standby.port());
        join_all((0..16).map(|_| assert_read_only(&engine))).await;
        address.retarget(db.server.port());
        // Calls that fail on the old connections must not extend the pause.
        let traffic = async { while !burst(&engine).await {} };
        let _ = tokio::join!(timeout(PAUSE, traffic), sleep(PAUSE));
        assert!(burst(&engine).await);
    }
}

/// Such a pool never has an idle connection, so the store cannot tell an old one from a new one.
#[tokio::test]
async fn a_pool_that_other_tasks_keep_busy_is_replaced_at_a_bounded_rate() {
    const SIZE: u32 = 10;
    let Some(db) = Db::start(&[]).await else { return };
    let standby = db.server.replica().unwrap();
    let address = Proxy::start(standby.port()).unwrap();
    let pool = PgPoolOptions::new().max_connections(SIZE).connect_lazy(&url(address.port())).unwrap();
    let mut readers = JoinSet::new();
    for _ in 0..14 {
        let pool = pool.clone();
        readers.spawn(async move { while sqlx::query("SELECT pg_sleep(0.02)").execute(&pool).await.is_ok() {} });
    }
    eventually("the readers have filled the pool", async || address.connections().accepted == u64::from(SIZE)).await;
    let engine = Engine::builder(PostgresStore::with_pool(pool).unwrap()).store_timeout(LIMIT).build().unwrap();

    let began = Instant::now();
    for _ in 0..8 {
        join_all((0..8).map(|_| assert_read_only(&engine))).await;
    }
    let opened = address.connections().accepted - u64::from(SIZE);
    let pauses = began.elapsed().as_millis() / PAUSE.as_millis();
    assert!(u128::from(opened) <= u128::from(SIZE) * (pauses + 1), "{opened} connections in {pauses} pauses");

    address.retarget(db.server.port());
    eventually("calls resume", async || burst(&engine).await).await;
    assert!(readers.try_join_next().is_none(), "a reader has failed");
}

#[tokio::test]
async fn a_connection_that_opens_slowly_does_not_delay_a_failover() {
    let Some(db) = Db::start(&[]).await else { return };
    let standby = db.server.replica().unwrap();
    let address = Arc::new(Proxy::start(standby.port()).unwrap());
    let url = url(address.port());
    let primary = db.server.port();
    let slow = PgPoolOptions::new().after_connect(move |_, _| {
        address.retarget(primary);
        Box::pin(async {
            sleep(PAUSE).await;
            Ok(())
        })
    });
    assert!(burst(&engine(&slow.connect_lazy(&url).unwrap())).await);
}

#[tokio::test]
async fn a_rejected_login_backs_off_only_once_it_has_lasted() {
    let Some(db) = Db::start(&[]).await else { return };
    db.server.psql("CREATE ROLE app SUPERUSER NOLOGIN").unwrap();
    let address = Proxy::start(db.server.port()).unwrap();
    let store = PostgresStore::new(&pool(&url(address.port()).replace("postgres@", "app@")));
    let engine = Engine::builder(store).store_timeout(LIMIT).build().unwrap();
    let logins_for = async |calls| {
        let before = address.connections().accepted;
        for _ in 0..calls {
            let error = ship(&engine, "order").await.unwrap_err();
            assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("28000"), "{error:?}");
        }
        u128::from(address.connections().accepted - before)
    };
    let short_fault = Duration::from_secs(2);
    let mut broken_at = Instant::now();
    for _ in 0..2 {
        assert!(logins_for(2).await == 2 || broken_at.elapsed() >= short_fault);
        sleep(short_fault).await;
        let began = Instant::now();
        let logins = logins_for(100).await;
        assert!(logins <= began.elapsed().as_millis() / 250 + 1, "{logins}");

        db.server.psql("ALTER ROLE app LOGIN").unwrap();
        sleep(PAUSE).await;
        ship(&engine, "order").await.unwrap();
        db.server.psql("ALTER ROLE app NOLOGIN").unwrap();
        broken_at = Instant::now();
        address.cut();
        // A call would release its claim in the background, and those logins would be counted too.
        engine.inspect(&Intent::new().identity).await.unwrap_err();
    }
}

/// pgbouncer accepts the login, and disconnects the client at its first statement.
#[tokio::test]
async fn an_outage_behind_pgbouncer_backs_off_and_ends_with_pgbouncers() {
    let Some(db) = Db::start(&[]).await else { return };
    let server = Proxy::start(db.server.port()).unwrap();
    let Some(bouncer) = PgBouncer::in_front_of_or_skip(server.port()) else { return };
    let address = Proxy::start(bouncer.port()).unwrap();
    let pool = pool(&url(address.port()));
    let engine = Engine::new(PostgresStore::new(&pool));
    eventually("calls succeed", async || burst(&engine).await).await;
    let call_for = async |duration| {
        let calls = async {
            while !burst(&engine).await {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(duration, calls).await.expect_err("the server is down");
    };

    server.refuse(true);
    server.cut();
    call_for(Duration::from_secs(5)).await;
    let (before, began) = (address.connections().accepted, Instant::now());
    call_for(Duration::from_secs(3)).await;
    let opened = u128::from(address.connections().accepted - before);
    let pauses = began.elapsed().as_millis() / 250;
    assert!(opened <= MAX_CONNECTIONS * (pauses + 2), "{opened} connections in {pauses} pauses");

    // The engine keeps trying to withdraw each claim that is in doubt, but the store sends only the first four.
    let store = PostgresStore::new(&pool);
    let mut in_doubt = 0;
    for _ in 0..12 {
        let reply = timeout(PAUSE, store.claim(&Intent::new().claim())).await;
        in_doubt += u32::from(matches!(reply, Ok(Err(StoreError::Ambiguous(_)))));
    }
    assert!(in_doubt <= 4, "{in_doubt}");

    server.refuse(false);
    bouncer.admin("SET server_login_retry = 0").unwrap();
    let query = async || PgConnection::connect(&url(bouncer.port())).await?.execute("SELECT").await;
    eventually("pgbouncer has recovered", async || query().await.is_ok()).await;
    sleep(PAUSE).await;
    ship(&engine, "order").await.unwrap();
}
