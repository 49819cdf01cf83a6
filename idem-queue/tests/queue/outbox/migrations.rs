//! A relay beside migrations that lock the table.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use idem_queue::outbox::Relay;
use idem_queue::{Message, Publisher, QueueError};
use sqlx::{Executor as _, PgPool};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::Outbox;
use crate::suite::numbers;
use crate::{ms, until};

const WAITING: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
const FAILURES: &str = "SELECT coalesce(sum(failures), 0) FROM idem_outbox";

/// A broker that confirms one batch for each permit.
#[derive(Clone)]
struct Broker {
    confirmations: Arc<Semaphore>,
    received: Arc<AtomicUsize>,
}

impl Broker {
    fn new(confirmations: usize) -> Self {
        Self { confirmations: Arc::new(Semaphore::new(confirmations)), received: Arc::default() }
    }

    fn received(&self) -> usize {
        self.received.load(Ordering::Relaxed)
    }

    /// Starts a relay, and waits until it has sent a batch.
    async fn relay_from(&self, pool: &PgPool) -> JoinHandle<Result<(), QueueError>> {
        let relay = tokio::spawn(Relay::new(pool.clone(), self.clone()).run(pending::<()>()));
        until(async || self.received() > 0).await;
        relay
    }
}

impl Publisher for Broker {
    async fn publish(&self, _: &str, messages: &[Message]) -> Result<(), QueueError> {
        self.received.fetch_add(messages.len(), Ordering::Relaxed);
        self.confirmations.acquire().await.unwrap().forget();
        Ok(())
    }
}

/// Logs the statements of new sessions, and returns a pool of them for `role`.
async fn logged_pool(outbox: &Outbox, role: &str) -> PgPool {
    outbox.execute(&format!("ALTER ROLE {role} SET log_statement = 'all'")).await;
    PgPool::connect(&outbox.postgres.url().replace("postgres@", &format!("{role}@"))).await.unwrap()
}

/// Returns how often a relay on a [`logged_pool`] has looked for a migration.
fn checks(outbox: &Outbox) -> usize {
    outbox.postgres.log().unwrap().matches("pg_blocking_pids").count()
}

#[tokio::test]
async fn a_migration_that_indexes_and_then_alters_the_table_does_not_deadlock() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(100)).await;
    let mut migration = outbox.pool.begin().await.unwrap();
    migration.execute("CREATE INDEX ON idem_outbox (created_at)").await.unwrap();
    let broker = Broker::new(1000);
    let relay = tokio::spawn(Relay::new(outbox.pool.clone(), broker.clone()).run(pending::<()>()));
    until(async || outbox.number(WAITING).await == 1).await;
    migration.execute("ALTER TABLE idem_outbox ADD note text").await.unwrap();
    migration.commit().await.unwrap();
    until(async || outbox.rows().await == 0).await;
    relay.abort();
    assert_eq!(broker.received(), 100);
    assert!(!outbox.postgres.log().unwrap().contains("deadlock"));
}

#[tokio::test]
async fn a_relay_on_a_locked_table_publishes_nothing_and_lets_go() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(100)).await;
    let mut migration = outbox.pool.begin().await.unwrap();
    migration.execute("LOCK TABLE idem_outbox IN SHARE MODE").await.unwrap();
    let broker = Broker::new(1000);
    let relay = || Relay::new(outbox.pool.clone(), broker.clone());
    let is_waiting = async || outbox.number(WAITING).await > 0;
    let limit = ms(20_000);

    timeout(limit, relay().run(async {})).await.expect("a shutdown does not wait for the migration").unwrap();
    tokio::select! {
        result = relay().run(pending::<()>()) => panic!("the relay has ended: {result:?}"),
        () = until(is_waiting) => {}
    }
    timeout(limit, until(async || !is_waiting().await)).await.expect("the dropped relay's session ends");
    assert_eq!(broker.received(), 0);

    migration.commit().await.unwrap();
    relay().run(until(async || outbox.rows().await == 0)).await.unwrap();
    assert_eq!(broker.received(), 100);
}

#[tokio::test]
async fn a_round_whose_broker_is_silent_yields_to_a_migration() {
    let Some(outbox) = Outbox::start().await else { return };
    for migration in [
        "CREATE INDEX ON idem_outbox (created_at)",
        "CREATE INDEX CONCURRENTLY ON idem_outbox (created_at)",
        "ALTER TABLE idem_outbox ADD note text",
        "UPDATE idem_outbox SET note = ''",
    ] {
        outbox.commit(&numbers(3)).await;
        let broker = Broker::new(0);
        let relay = broker.relay_from(&outbox.pool).await;
        outbox.execute(migration).await;
        let yielded = "SELECT count(*) FROM idem_outbox WHERE last_error LIKE '%a migration was waiting'";
        assert_eq!(outbox.number(yielded).await, 3, "{migration}");
        broker.confirmations.add_permits(1000);
        until(async || outbox.rows().await == 0).await;
        relay.abort();
    }
}

#[tokio::test]
async fn a_round_with_a_busy_key_yields_between_two_publishes_and_repeats_none() {
    /// Takes 20 ms for each batch, so that one round would last for two seconds.
    struct Distant(Broker);

    impl Publisher for Distant {
        async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
            self.0.publish(destination, messages).await?;
            sleep(ms(20)).await;
            Ok(())
        }
    }

    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&vec![Message::new("").with_key("busy"); 100]).await;
    let broker = Broker::new(1000);
    let relay = tokio::spawn(Relay::new(outbox.pool.clone(), Distant(broker.clone())).run(pending::<()>()));
    let mut migration = outbox.pool.begin().await.unwrap();
    until(async || broker.received() > 0).await;
    migration.execute("ALTER TABLE idem_outbox ADD note text").await.unwrap();
    assert!(broker.received() < 70, "the round has run to its end");
    migration.commit().await.unwrap();
    until(async || outbox.rows().await == 0).await;
    relay.abort();
    assert_eq!(broker.received(), 100);
}

#[tokio::test]
async fn a_slow_round_does_not_yield_to_vacuum_or_to_waits_for_other_sessions() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(3)).await;
    let broker = Broker::new(0);
    let mut other = outbox.pool.begin().await.unwrap();
    other.execute("LOCK TABLE idem_outbox IN SHARE UPDATE EXCLUSIVE MODE").await.unwrap();
    let relay = broker.relay_from(&logged_pool(&outbox, "postgres").await).await;
    tokio::join!(outbox.execute("VACUUM idem_outbox"), async {
        until(async || outbox.number(WAITING).await == 1).await;
        let before = checks(&outbox);
        until(async || checks(&outbox) >= before + 3 || outbox.number(FAILURES).await > 0).await;
        other.commit().await.unwrap();
    });
    broker.confirmations.add_permits(1000);
    until(async || outbox.rows().await == 0).await;
    relay.abort();
    assert_eq!(broker.received(), 3);
}

#[tokio::test]
async fn a_fast_round_does_not_look_for_migrations() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(300)).await;
    let relay = Relay::new(logged_pool(&outbox, "postgres").await, Broker::new(1000));
    relay.run(until(async || outbox.rows().await == 0)).await.unwrap();
    assert_eq!(checks(&outbox), 0);
}

#[tokio::test]
async fn a_slow_round_succeeds_for_a_role_that_cannot_read_pg_locks() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.execute("CREATE ROLE app LOGIN; GRANT SELECT, UPDATE, DELETE ON idem_outbox TO app").await;
    outbox.execute("REVOKE SELECT ON pg_locks FROM PUBLIC").await;
    outbox.commit(&numbers(3)).await;
    let broker = Broker::new(0);
    let relay = broker.relay_from(&logged_pool(&outbox, "app").await).await;
    until(async || checks(&outbox) > 0).await;
    sleep(ms(500)).await;
    broker.confirmations.add_permits(1000);
    until(async || outbox.rows().await == 0).await;
    relay.abort();
    assert_eq!(broker.received(), 3);
}
