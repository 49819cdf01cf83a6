//! A relay and a consumer with `tx` share the service's pool without harming its other queries.

use std::cell::Cell;
use std::future::pending;
use std::time::{Duration, Instant};

use idem::Engine;
use idem_queue::outbox::{Relay, enqueue};
use idem_queue::{Consumer, Message, Publisher, Rules, json};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, PgPool};
use test_support::{Direction, Proxy, cancel_after};
use tokio::time::{sleep, timeout};

use super::{Outbox, Scripted};
use crate::suite::{Broker, numbers};
use crate::{ms, until};

const WAITING: &str = "SELECT count(*) FROM pg_locks WHERE relation = 'idem_outbox'::regclass AND NOT granted";

/// A service whose pool has one connection, so that its next query gets the one that idem has used.
struct Service {
    pool: PgPool,
    proxy: Proxy,
}

impl Service {
    async fn start(outbox: &Outbox) -> Self {
        outbox.execute("CREATE TABLE notes (id bigserial)").await;
        let proxy = Proxy::start(outbox.postgres.port()).unwrap();
        let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
        // Without the test on acquiring, `BEGIN` is the first round trip of a transaction.
        let options = PgPoolOptions::new().max_connections(1).test_before_acquire(false);
        Self { pool: options.connect(&url).await.unwrap(), proxy }
    }

    /// Checks that an acknowledged write survives the rollback of the next transaction.
    async fn expect_durable_write(&self, outbox: &Outbox) {
        let insert = sqlx::query_scalar("INSERT INTO notes DEFAULT VALUES RETURNING id");
        let id: i64 = insert.fetch_one(&self.pool).await.unwrap();
        self.pool.begin().await.unwrap().rollback().await.unwrap();
        let select = sqlx::query_scalar("SELECT count(*) FROM notes WHERE id = $1").bind(id);
        let stored: i64 = select.fetch_one(&outbox.pool).await.unwrap();
        assert_eq!(stored, 1, "write {id} has vanished");
        until(async || self.pool.num_idle() == 1).await;
    }
}

fn relay(pool: &PgPool) -> Relay<impl Publisher + use<>> {
    Relay::new(pool.clone(), Scripted(|_: &[Message]| true))
}

#[tokio::test]
async fn a_relay_that_is_dropped_at_any_point_loses_no_write_of_the_service() {
    let Some(outbox) = Outbox::start().await else { return };
    let service = Service::start(&outbox).await;
    // No reply may arrive before its request has returned `Pending`.
    service.proxy.delay(Direction::ToClient, ms(2));
    outbox.commit(&numbers(1)).await;
    let mut polls = 0;
    while outbox.rows().await > 0 {
        service.expect_durable_write(&outbox).await;
        polls += 1;
        assert!(cancel_after(polls, relay(&service.pool).run(pending::<()>())).await.is_none());
    }
    service.expect_durable_write(&outbox).await;
}

#[tokio::test]
async fn a_round_that_times_out_frees_its_place_in_the_pool() {
    let Some(outbox) = Outbox::start().await else { return };
    let service = Service::start(&outbox).await;
    service.expect_durable_write(&outbox).await;
    service.proxy.hold(Direction::ToClient, true);
    let running = tokio::spawn(relay(&service.pool).run(async {}));
    until(async || service.proxy.held(Direction::ToClient) > 0).await;

    tokio::time::pause();
    running.await.unwrap().unwrap();
    tokio::time::resume();
    assert_eq!(service.pool.size(), 0);
    service.proxy.hold(Direction::ToClient, false);
    service.expect_durable_write(&outbox).await;
}

#[tokio::test]
async fn a_round_limits_its_wait_for_locks_unless_the_session_has_a_shorter_limit() {
    let Some(outbox) = Outbox::start().await else { return };
    let spy = "
        CREATE TABLE seen (setting text);
        CREATE FUNCTION spy() RETURNS trigger LANGUAGE plpgsql AS $$
            BEGIN INSERT INTO seen VALUES (current_setting('lock_timeout')); RETURN NULL; END $$;
        CREATE TRIGGER spy AFTER DELETE ON idem_outbox EXECUTE FUNCTION spy()";
    outbox.execute(spy).await;
    let pool = PgPoolOptions::new().max_connections(1).connect(&outbox.postgres.url()).await.unwrap();
    let text = async |sql: &'static str| sqlx::query_scalar::<_, String>(sql).fetch_one(&pool).await.unwrap();
    for (session, round) in [("0", "1s"), ("450ms", "450ms"), ("1001ms", "1s"), ("2d", "1s")] {
        sqlx::raw_sql(AssertSqlSafe(format!("SET lock_timeout = '{session}'"))).execute(&pool).await.unwrap();
        outbox.commit(&numbers(1)).await;
        relay(&pool).run(until(async || outbox.rows().await == 0)).await.unwrap();
        assert_eq!(text("DELETE FROM seen RETURNING setting").await, round);
        assert_eq!(text("SHOW lock_timeout").await, session);
    }
}

#[tokio::test]
async fn a_round_that_fails_returns_its_connection() {
    let Some(outbox) = Outbox::start().await else { return };
    let service = Service::start(&outbox).await;
    sqlx::raw_sql("SET lock_timeout = '10ms'").execute(&service.pool).await.unwrap();
    let mut migration = outbox.pool.begin().await.unwrap();
    sqlx::raw_sql("LOCK TABLE idem_outbox").execute(&mut *migration).await.unwrap();
    let has_failed_twice = async || outbox.postgres.log().unwrap().matches("due to lock timeout").count() >= 2;
    relay(&service.pool).run(until(has_failed_twice)).await.unwrap();
    service.expect_durable_write(&outbox).await;
    assert_eq!(service.proxy.connections().accepted, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_relay_on_a_locked_table_keeps_one_session_and_leaves_the_pool_to_the_service() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(3)).await;
    let pool = PgPoolOptions::new().max_connections(3).connect(&outbox.postgres.url()).await.unwrap();
    let mut migration = outbox.pool.begin().await.unwrap();
    sqlx::raw_sql("LOCK TABLE idem_outbox").execute(&mut *migration).await.unwrap();
    let running = tokio::spawn(relay(&pool).run(pending::<()>()));

    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(135) {
        let both = timeout(Duration::from_secs(10), async { tokio::try_join!(pool.acquire(), pool.acquire()) });
        let (mut connection, _) = both.await.expect("two free connections").unwrap();
        let waiting: i64 = sqlx::query_scalar(WAITING).fetch_one(&mut *connection).await.unwrap();
        assert!(waiting <= 1, "{waiting} sessions are waiting");
        sleep(ms(500)).await;
    }
    migration.commit().await.unwrap();
    until(async || outbox.rows().await == 0).await;
    running.abort();
}

/// The manual's handler.
#[idem::idempotent(name = "orders.book", key = order, tx = db, engine = engine, skip(engine))]
async fn book(engine: &Engine, db: &PgPool, order: i64) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO bookings VALUES ($1)").bind(order).execute(&mut *db).await?;
    enqueue(db, "shipments", &Message::new(order.to_string())).await?;
    Ok(())
}

impl Outbox {
    /// Creates the handler's tables, and publishes a message for it.
    async fn prepare_booking(&self) -> Engine {
        self.execute(idem::postgres::SCHEMA).await;
        self.execute("CREATE TABLE bookings (order_id bigint)").await;
        self.broker.publish(&[Message::new("7")]).await;
        Engine::transactions_only().build().unwrap()
    }
}

#[tokio::test]
async fn the_manuals_handler_loses_no_write_of_the_service_if_its_begin_times_out() {
    let Some(outbox) = Outbox::start().await else { return };
    let engine = outbox.prepare_booking().await;
    let service = Service::start(&outbox).await;
    service.expect_durable_write(&outbox).await;
    let handler = json(|order| book(&engine, &service.pool, order));
    let (failed, mut failures) = tokio::sync::mpsc::unbounded_channel();
    let consumer = Consumer::new(outbox.broker.source().await).handler_timeout(ms(200));
    service.proxy.hold(Direction::ToClient, true);
    consumer.on_failure(move |_| _ = failed.send(())).run(handler, failures.recv()).await.unwrap();
    until(async || service.proxy.held(Direction::ToClient) > 0).await;
    service.proxy.hold(Direction::ToClient, false);
    service.expect_durable_write(&outbox).await;
    assert_eq!(outbox.rows().await, 0);
}

#[tokio::test]
async fn the_manuals_handler_dead_letters_nothing_while_postgres_is_down() {
    let Some(outbox) = Outbox::start().await else { return };
    let engine = outbox.prepare_booking().await;
    let proxy = Proxy::start(outbox.postgres.port()).unwrap();
    proxy.refuse(true);
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    let pool = PgPoolOptions::new().acquire_timeout(ms(500)).connect_lazy(&url).unwrap();
    let calls = Cell::new(0);
    let handler = json(|order| {
        calls.update(|calls| calls + 1);
        book(&engine, &pool, order)
    });
    // One failure of the handler's own would dead-letter the message.
    let rules = Rules::new().max_failures(1).min_age(Duration::ZERO).backoff(ms(10), ms(20));
    let outage = async {
        until(async || calls.get() > 3).await;
        proxy.refuse(false);
        until(async || outbox.rows().await == 1).await;
    };
    Consumer::new(outbox.broker.source().await).rules(rules).run(handler, outage).await.unwrap();
    assert_eq!(outbox.postgres.psql("SELECT * FROM bookings").unwrap(), "7");
}
