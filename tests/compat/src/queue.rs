//! The data that Redis Streams and the outbox store, as of 3193f33.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::queue::{
    Delivery, Disposition, History, Message, Publisher, Reason, RedisStreams, RedisStreamsPublisher, Rules, Source,
    outbox,
};
use idem::{Engine, OnCrash, Policy};
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use test_support::RedisServer;

use crate::states::{self, Failure};

/// Two failures in three retries.
pub const HISTORY: &str = "2:3:1700000000000";

/// The names and values in a stream entry or a hash.
pub type Fields = Vec<(String, String)>;

/// The streams and hashes of a Redis server, by key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Streams {
    pub streams: BTreeMap<String, Vec<(String, Fields)>>,
    pub hashes: BTreeMap<String, Fields>,
}

/// Returns a message with every field set.
pub fn message(id: &str) -> Message {
    Message::new("caf\u{e9}\0").with_id(id).with_key("customer").with_header("tag", "a").with_header("tag", "b")
}

pub async fn connect(redis: &RedisServer) -> MultiplexedConnection {
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let client = redis::Client::open(redis.url()).expect("a URL");
    client.get_multiplexed_async_connection_with_config(&config).await.expect("a connection")
}

/// Waits for the next delivery.
pub async fn next<S: Source>(source: &S) -> Delivery<S::Receipt> {
    let receive = async {
        loop {
            if let Some(delivery) = source.receive(1).await.expect("a reply").pop() {
                break delivery;
            }
        }
    };
    tokio::time::timeout(Duration::from_mins(2), receive).await.expect("a delivery")
}

/// Returns the reason for an unknown outcome, which has every dead-letter header.
async fn unknown_outcome() -> Reason {
    let engine = Engine::in_memory();
    let call = || states::call(&engine, "", Policy::new().on_crash(OnCrash::Refuse), 5, true);
    let _ = call().run(async |_| Err::<(), _>(Failure::Timeout)).await;
    let Err(Failure::Idem(error)) = call().run(async |_| Ok(())).await else { panic!("the outcome is known") };
    match Rules::<idem::Error>::new().decide(&Err::<(), _>(error), &mut History::default()) {
        Disposition::DeadLetter(reason) => reason,
        other => panic!("{other:?}"),
    }
}

/// Leaves a dead letter, a retry and an unread message on an empty server, and returns its contents.
pub async fn write_streams(redis: &RedisServer) -> Streams {
    let mut connection = connect(redis).await;
    let messages = ["dead", "retried", "unread"].map(message);
    RedisStreamsPublisher::new(connection.clone()).publish("orders", &messages).await.expect("XADD");
    let source = RedisStreams::new(connection.clone(), "orders", "billing").await.expect("a group");
    let (dead, mut retried) = (next(&source).await, next(&source).await);
    source.dead_letter(&dead, &unknown_outcome().await).await.expect("a dead letter");
    retried.history = History::parse(HISTORY).expect("a history");
    source.retry(&retried, Duration::from_secs(1)).await.expect("a retry");

    let mut dump = Streams::default();
    for key in redis::cmd("KEYS").arg("*").query_async::<Vec<String>>(&mut connection).await.expect("KEYS") {
        if let Ok(entries) = redis::cmd("XRANGE").arg((&key, "-", "+")).query_async(&mut connection).await {
            dump.streams.insert(key, entries);
        } else if let Ok(fields) = redis::cmd("HGETALL").arg(&key).query_async(&mut connection).await {
            dump.hashes.insert(key, fields);
        }
    }
    dump
}

/// Enqueues two messages, and returns the outbox table as JSON.
pub async fn write_outbox(pool: &PgPool) -> String {
    let mut tx = pool.begin().await.expect("BEGIN");
    for message in [message("full"), Message::new("").with_id("bare")] {
        outbox::enqueue(&mut tx, "orders", &message).await.expect("INSERT");
    }
    tx.commit().await.expect("COMMIT");
    let select = "SELECT json_agg(idem_outbox ORDER BY id)::text FROM idem_outbox";
    sqlx::query_scalar(select).fetch_one(pool).await.expect("SELECT")
}
