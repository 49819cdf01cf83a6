//! Crashes, lost answers and errors that nobody looked at.

use std::time::Duration;

use idem::{Engine, Error};
use sqlx::{Connection, PgConnection};
use test_support::{Direction, Proxy};

use crate::support::{Db, LIMIT, PayError, capture, eventually, url};

#[tokio::test]
async fn the_key_of_a_killed_client_is_free_at_once() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let mut killed = connect(&proxy).await;
    let mut tx = killed.begin().await.unwrap();
    capture(&mut tx, "order", 1).await.unwrap();
    proxy.cut();
    assert!(!db.pay("order").await.is_replayed());
    assert_eq!(db.count("*").await, 1);
}

/// The server's time-out is what a lease is elsewhere.
#[tokio::test]
async fn the_key_of_a_frozen_client_is_free_after_the_servers_idle_timeout() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    capture(&mut tx, "order", 1).await.unwrap();
    // The timeout starts only now, because it would also end a call that runs slowly on a busy machine.
    sqlx::raw_sql("SET LOCAL idle_in_transaction_session_timeout = '300ms'").execute(&mut *tx).await.unwrap();
    assert!(!db.pay("order").await.is_replayed());
    tx.commit().await.expect_err("its session has ended");
    assert_eq!(db.count("*").await, 1);
}

#[tokio::test]
async fn after_a_disconnect_during_commit_a_retry_replays_only_if_it_committed() {
    let Some(db) = Db::start(&[]).await else { return };
    for (lost, has_committed) in [(Direction::ToClient, true), (Direction::ToServer, false)] {
        let order = format!("{lost:?}");
        let proxy = Proxy::start(db.server.port()).unwrap();
        let mut connection = connect(&proxy).await;
        let mut tx = connection.begin().await.unwrap();
        capture(&mut tx, &order, 1).await.unwrap();
        proxy.black_hole(lost, true);
        tokio::select! {
            answer = tx.commit() => panic!("{answer:?}"),
            () = is_lost(&proxy, lost) => proxy.cut(),
        }
        assert_eq!(db.pay(&order).await.is_replayed(), has_committed);
    }
    assert_eq!(db.count("*").await, 2);
}

/// Postgres answers `COMMIT` with success then, and so does sqlx.
#[tokio::test]
async fn a_swallowed_error_that_aborts_the_transaction_fails_the_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    let call = Engine::in_memory().operation("payments.refund").key("order").fingerprint(&());
    let swallows = async |tx: &mut PgConnection, _| {
        let _ = sqlx::query("SELECT 1 / 0").execute(tx).await;
        Ok::<_, Error>(())
    };
    let error = call.run_in(&mut *tx, swallows).await.unwrap_err();
    assert!(error.is_retryable() && !error.may_have_run(), "{error:?}");
    assert!(error.follows_body() && error.to_string().contains("ignored a failed statement"), "{error:?}");
    tx.commit().await.expect("nothing is told here");
}

#[tokio::test]
async fn a_rollback_to_a_savepoint_frees_the_key() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    let mut inner = tx.begin().await.unwrap();
    capture(&mut inner, "order", 1).await.unwrap();
    inner.rollback().await.unwrap();
    // Others needn't wait for the rest of the transaction.
    assert!(!db.pay("order").await.is_replayed());
    let repeat: Result<_, PayError> = capture(&mut tx, "order", 1).await;
    assert!(repeat.unwrap().is_replayed());
}

async fn connect(proxy: &Proxy) -> PgConnection {
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    PgConnection::connect(&url).await.expect("a connection")
}

async fn is_lost(proxy: &Proxy, direction: Direction) {
    while proxy.swallowed(direction) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// By default the server notices a lost client only when its statement ends.
#[tokio::test]
async fn connection_checks_free_the_key_of_a_client_killed_during_a_statement() {
    let Some(db) = Db::start(&["client_connection_check_interval=100ms"]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let mut killed = connect(&proxy).await;
    let mut tx = killed.begin().await.unwrap();
    capture(&mut tx, "order", 1).await.unwrap();
    let sleeps = async || db.number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await == 1;
    tokio::select! {
        reply = sqlx::query("SELECT pg_sleep(3600)").execute(&mut *tx) => panic!("{reply:?}"),
        () = eventually("the statement runs", sleeps) => proxy.cut(),
    }
    assert!(!tokio::time::timeout(LIMIT, db.pay("order")).await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_replay_that_is_cancelled_halfway_through_its_result_leaves_the_connection_usable() {
    let Some(db) = Db::start(&[]).await else { return };
    let proxy = Proxy::start(db.server.port()).unwrap();
    let mut connection = PgConnection::connect(&url(proxy.port())).await.unwrap();
    let operation = Engine::transactions_only().build().unwrap().operation("reports.build");
    let build = async |tx: &mut PgConnection| {
        operation.clone().key("march").run_in(tx, async |_, _| Ok::<_, Error>("x".repeat(900_000))).await
    };
    let mut tx = connection.begin().await.unwrap();
    build(&mut tx).await.unwrap();
    tx.commit().await.unwrap();

    let mut tx = connection.begin().await.unwrap();
    proxy.throttle(Direction::ToClient, 4_000_000);
    let before = proxy.received(Direction::ToClient);
    let delivered = || (proxy.received(Direction::ToClient) - before).saturating_sub(proxy.held(Direction::ToClient));
    tokio::select! {
        biased;
        () = eventually("a part of the result arrives", async || delivered() > 100_000) => {}
        _ = build(&mut tx) => panic!("the whole result has arrived"),
    }
    tokio::time::timeout(LIMIT, tx.rollback()).await.expect("a reply").unwrap();
    assert_eq!(sqlx::query_scalar::<_, i32>("SELECT 7").fetch_one(&mut connection).await.unwrap(), 7);
}
