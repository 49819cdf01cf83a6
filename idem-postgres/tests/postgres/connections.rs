//! How the store configures and replaces its connections.

use std::pin::pin;
use std::sync::mpsc;
use std::thread;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use idem::Engine;
use idem::postgres::{PostgresStore, SCHEMA};
use sqlx::Executor;
use sqlx::postgres::PgPoolOptions;
use test_support::{Direction, Proxy};

use crate::support::{Db, LIMIT, engine, eventually, pool, ship, url};

/// Makes enough concurrent calls to use every connection. Returns whether all of them were recorded.
pub(crate) async fn burst(engine: &Engine) -> bool {
    let calls = (0..16).map(|_| async { ship(engine, &rand::random::<u64>().to_string()).await });
    join_all(calls).await.into_iter().all(|outcome| outcome.is_ok_and(|outcome| outcome.is_recorded()))
}

async fn terminate(db: &Db, condition: &str) {
    let query = format!("SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE {condition}");
    eventually("the sessions have ended", async || db.number(&query).await == 0).await;
}

#[tokio::test]
async fn silent_connections_are_replaced() {
    let Some(db) = Db::start(&[]).await else { return };
    let path = Proxy::start(db.server.port()).unwrap();
    let address = Proxy::start(path.port()).unwrap();
    let engine = Engine::new(PostgresStore::new(&pool(&url(address.port()))));
    eventually("calls succeed", async || burst(&engine).await).await;
    path.black_hole(Direction::ToServer, true);
    address.retarget(db.server.port());
    eventually("calls resume", async || burst(&engine).await).await;
}

#[tokio::test]
async fn connections_that_take_longer_than_the_store_timeout_to_open_are_used() {
    let Some(db) = Db::start(&[]).await else { return };
    let slow = PgPoolOptions::new().after_connect(|_, _| {
        Box::pin(async {
            tokio::time::sleep(std::time::Duration::from_secs(3)).await;
            Ok(())
        })
    });
    let engine = Engine::new(PostgresStore::new(&slow.connect_lazy(&db.server.url()).unwrap()));
    eventually("calls succeed", async || burst(&engine).await).await;
}

#[tokio::test]
async fn terminated_connections_fail_no_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = engine(&pool(&format!("{}?application_name=store", db.server.url())));
    assert!(burst(&engine).await);
    terminate(&db, "application_name = 'store'").await;
    assert!(burst(&engine).await);
}

#[tokio::test]
async fn calls_resume_after_a_streaming_replica_is_promoted() {
    let Some(db) = Db::start(&[]).await else { return };
    let replica = db.server.replica().unwrap();
    let address = Proxy::start(db.server.port()).unwrap();
    let engine = engine(&pool(&url(address.port())));
    assert!(burst(&engine).await);
    ship(&engine, "before").await.unwrap();

    let across = engine.operation("orders.ship").key("across").run(async |_| {
        let replicated = async || replica.psql("SELECT count(*) FROM idem_records").unwrap() == "18";
        eventually("the replica has caught up", replicated).await;
        // The old primary is fenced, but keeps its connections open.
        db.run("ALTER SYSTEM SET default_transaction_read_only = on").await;
        db.run("SELECT pg_reload_conf()").await;
        eventually("it is read-only", async || db.server.psql("SHOW transaction_read_only").unwrap() == "on").await;
        assert_eq!(replica.psql("SELECT pg_promote()").unwrap(), "t");
        address.retarget(replica.port());
        Ok::<idem::Outcome<u32>, idem::Error>(7.into())
    });
    assert!(across.await.unwrap().is_recorded());
    assert!(burst(&engine).await);
    drop(db);
    for order in ["before", "across"] {
        assert!(ship(&engine, order).await.unwrap().is_replayed());
    }
}

#[tokio::test]
async fn the_store_uses_the_schema_of_its_pool() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(&format!("CREATE SCHEMA billing; SET LOCAL search_path = billing; {SCHEMA}")).await;
    let options = PgPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async move { connection.execute("SET search_path = billing").await.map(drop) })
    });
    let billing = options.connect_lazy(&db.server.url()).unwrap();
    ship(&engine(&db.pool), "order").await.unwrap();
    assert!(!ship(&engine(&billing), "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn the_store_follows_rotated_credentials() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE ROLE blue LOGIN; CREATE ROLE green LOGIN").await;
    db.run("GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO blue, green").await;
    let login = |role| (*db.pool.connect_options()).clone().username(role);
    let pool = PgPoolOptions::new().connect_lazy_with(login("blue"));
    let engine = engine(&pool);
    assert!(burst(&engine).await);
    pool.set_connect_options(login("green"));
    db.run("ALTER ROLE blue NOLOGIN").await;
    terminate(&db, "usename = 'blue'").await;
    assert!(burst(&engine).await);
}

#[tokio::test]
async fn the_store_depends_on_no_database_default() {
    let defaults = ["default_transaction_isolation=serializable", "synchronous_commit=off", "bytea_output=escape"];
    let Some(db) = Db::start(&defaults).await else { return };
    db.run("ALTER TABLE idem_records ADD commit_mode text DEFAULT current_setting('synchronous_commit')").await;
    let engine = engine(&db.pool);
    for order in 0..30 {
        let order = order.to_string();
        let mut executed = 0;
        for outcome in join_all((0..8).map(|_| ship(&engine, &order))).await {
            match outcome {
                Ok(outcome) => executed += u32::from(!outcome.is_replayed()),
                Err(error) => assert_eq!(error.kind(), idem::ErrorKind::InFlight, "{error:?}"),
            }
        }
        assert_eq!(executed, 1);
    }
    assert_eq!(db.number("SELECT count(*) FROM idem_records WHERE commit_mode = 'on'").await, 30);
}

#[tokio::test]
async fn a_dedicated_pool_sets_the_size_and_the_hooks() {
    let Some(db) = Db::start(&[]).await else { return };
    let options = PgPoolOptions::new().after_release(|connection, _| {
        Box::pin(async move { connection.execute("SET application_name = released").await.map(|_| true) })
    });
    let [small, pool] =
        [2, 3].map(|size| options.clone().max_connections(size).connect_lazy(&db.server.url()).unwrap());
    assert!(PostgresStore::with_pool(small).unwrap_err().to_string().contains("at least 3"));
    let engine = Engine::builder(PostgresStore::with_pool(pool.clone()).unwrap()).store_timeout(LIMIT).build().unwrap();
    assert!(burst(&engine).await);
    let released = db.number("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'released'").await;
    assert!((1..=3).contains(&released), "{released}");
    pool.close().await;
    assert!(ship(&engine, "order").await.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_store_that_copies_a_pool_leaves_out_its_after_release_hook() {
    let Some(db) = Db::start(&[]).await else { return };
    let (sender, releases) = mpsc::channel();
    let options = PgPoolOptions::new().after_release(move |_, _| {
        let _ = sender.send(());
        Box::pin(async { Ok(true) })
    });
    // These calls outnumber the connections, so they have to wait for releases.
    assert!(burst(&engine(&options.connect_lazy(&db.server.url()).unwrap())).await);
    assert_eq!(releases.try_iter().count(), 0);
}

/// Such a connection would be silent for the other runtimes whenever the first one stops.
#[tokio::test]
async fn a_connection_that_the_first_runtime_is_using_when_a_second_arrives_is_not_reused() {
    let Some(db) = Db::start(&[]).await else { return };
    let (sender, returned_by) = mpsc::channel();
    let options = PgPoolOptions::new().after_release(move |_, _| {
        let _ = sender.send(thread::current().id());
        Box::pin(async { Ok(true) })
    });
    let store = PostgresStore::with_pool(options.connect_lazy(&db.server.url()).unwrap()).unwrap();
    let engine = Engine::builder(store).store_timeout(LIMIT).build().unwrap();
    let mut first = pin!(ship(&engine, "first"));
    assert!(first.as_mut().now_or_never().is_none());
    let second = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(ship(&engine, "second")).unwrap();
    };
    thread::scope(|scope| drop(scope.spawn(second)));
    first.await.unwrap();
    let threads: Vec<_> = returned_by.try_iter().collect();
    assert!(!threads.is_empty() && !threads.contains(&thread::current().id()), "{threads:?}");
}

#[tokio::test]
async fn debug_output_hides_the_password() {
    let store = PostgresStore::new(&pool("postgres://user:secret@[::1]/unused"));
    assert!(!format!("{store:?}").contains("secret"));
}
