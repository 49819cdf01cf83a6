//! The outbox on sqlx 0.9. Its code is that of sqlx 0.8, which `idem-queue` tests in depth.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use idem::queue::outbox::{self as outbox_08, sqlx_09 as outbox};
use idem::queue::{Message, Publisher, QueueError};
use idem::{Engine, Error, Outcome, PostgresStore, idempotent, with_engine};
use sqlx::{PgConnection, PgPool};
use test_support::Postgres;
use tokio::sync::mpsc;

use crate::BoxError;

const PATIENCE: Duration = Duration::from_secs(60);

/// Forwards each message with its destination, unless it is told to fail once.
struct Broker {
    sender: mpsc::UnboundedSender<(String, Message)>,
    fails_next: AtomicBool,
}

impl Publisher for Broker {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        tokio::task::yield_now().await;
        if self.fails_next.swap(false, Ordering::Relaxed) {
            return Err(QueueError::client("rejected"));
        }
        for message in messages {
            self.sender.send((destination.to_owned(), message.clone())).expect("a receiver");
        }
        Ok(())
    }
}

async fn start() -> Option<(Postgres, PgPool)> {
    let server = Postgres::start_or_skip(&[])?;
    let pool = PgPool::connect(&server.url()).await.expect("a connection");
    sqlx::raw_sql(outbox::SCHEMA).execute(&pool).await.expect("a valid schema");
    Some((server, pool))
}

async fn until_empty(pool: &PgPool) {
    let has_rows = || sqlx::query_scalar::<_, bool>("SELECT EXISTS (SELECT FROM idem_outbox)").fetch_one(pool);
    let waiting = async {
        while has_rows().await.expect("a reply") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect("the relay empties the outbox");
}

/// Returns what `relay` publishes to `shipments`.
async fn published(relay: impl AsyncFnOnce(Broker) -> Result<(), QueueError>) -> Vec<Message> {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    relay(Broker { sender, fails_next: false.into() }).await.expect("the relay runs");
    let (destinations, messages): (Vec<_>, _) = std::iter::from_fn(|| receiver.try_recv().ok()).unzip();
    assert!(destinations.iter().all(|destination| destination == "shipments"), "{destinations:?}");
    messages
}

async fn drain(pool: &PgPool) -> Vec<Message> {
    published(async |broker| outbox::Relay::new(pool.clone(), broker).run(until_empty(pool)).await).await
}

/// Uses every column. All these messages have the same key, so they must stay in order.
fn message(id: &str) -> Message {
    Message::new(vec![0, 255, b'\\']).with_id(id).with_key("order").with_header("a", vec![255]).with_header("b", "")
}

#[idempotent(name = "ship.sqlx", key = order, tx = tx)]
async fn ship(tx: &mut PgConnection, order: &str) -> Result<String, BoxError> {
    Ok(outbox::enqueue(tx, "shipments", &Message::new(order.to_owned())).await?)
}

#[tokio::test]
async fn one_pool_of_sqlx_09_serves_tx_the_store_and_the_outbox() {
    let Some((server, pool)) = start().await else { return };
    server.psql(idem::postgres::SCHEMA).unwrap();
    let store = PostgresStore::with_pool(pool.clone()).unwrap();
    let engine = Engine::builder(store).store_timeout(Duration::from_secs(20)).build().unwrap();
    let mut ids = Vec::new();
    for replayed in [false, true] {
        let mut tx = pool.begin().await.unwrap();
        ids.push(with_engine(engine.clone(), ship(&mut tx, "order-1")).await.unwrap());
        tx.commit().await.unwrap();
        let outcome = engine.operation("n").key("k").run(async |_| Ok::<Outcome<u8>, Error>(7.into())).await;
        assert_eq!(outcome.unwrap().is_replayed(), replayed);
    }
    assert_eq!(ids[0], ids[1]);
    assert_eq!(drain(&pool).await, [Message::new("order-1").with_id(&ids[0])]);
}

#[tokio::test]
async fn a_rollback_on_sqlx_09_publishes_nothing() {
    let Some((_server, pool)) = start().await else { return };
    let mut tx = pool.begin().await.unwrap();
    outbox::enqueue(&mut tx, "shipments", &message("rolled back")).await.unwrap();
    tx.rollback().await.unwrap();

    let mut tx = pool.begin().await.unwrap();
    // An invalid message must leave the transaction usable.
    assert!(matches!(outbox::enqueue(&mut tx, "", &message("invalid")).await, Err(sqlx::Error::Encode(_))));
    outbox::enqueue(&mut tx, "shipments", &message("committed")).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(drain(&pool).await, [message("committed")]);
}

#[tokio::test]
async fn a_relay_on_sqlx_09_retries_a_failed_row_in_order() {
    let Some((_server, pool)) = start().await else { return };
    let messages = ["1", "2", "3"].map(message);
    let mut tx = pool.begin().await.unwrap();
    for message in &messages {
        outbox::enqueue(&mut tx, "shipments", message).await.unwrap();
    }
    tx.commit().await.unwrap();
    let relay = async |broker| {
        let failing = Broker { fails_next: true.into(), ..broker };
        outbox::Relay::new(pool.clone(), failing).run(until_empty(&pool)).await
    };
    assert_eq!(published(relay).await, messages);
}

#[tokio::test]
async fn a_relay_on_sqlx_09_stops_if_its_table_is_missing() {
    let Some((server, pool)) = start().await else { return };
    server.psql("DROP TABLE idem_outbox").unwrap();
    let broker = Broker { sender: mpsc::unbounded_channel().0, fails_next: false.into() };
    // Spawning also checks that the relay's future is `Send`.
    let relay = tokio::spawn(outbox::Relay::new(pool, broker).run(pending::<()>()));
    let error = tokio::time::timeout(PATIENCE, relay).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("idem_outbox"), "{error}");
}

#[tokio::test]
async fn sqlx_08_and_sqlx_09_relay_each_others_rows() {
    let Some((server, pool)) = start().await else { return };
    let pool_08 = sqlx_08::PgPool::connect(&server.url()).await.unwrap();

    let mut tx = pool_08.begin().await.unwrap();
    outbox_08::enqueue(&mut tx, "shipments", &message("from 0.8")).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(drain(&pool).await, [message("from 0.8")]);

    let mut tx = pool.begin().await.unwrap();
    outbox::enqueue(&mut tx, "shipments", &message("from 0.9")).await.unwrap();
    tx.commit().await.unwrap();
    let relay = async |broker| outbox_08::Relay::new(pool_08, broker).run(until_empty(&pool)).await;
    assert_eq!(published(relay).await, [message("from 0.9")]);
}
