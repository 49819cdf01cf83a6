//! A consumer group in the middle of a redrive, as of 37d4830.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::queue::{History, Publisher, Reason, RedisStreams, RedisStreamsPublisher, Redrive, Source};
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use test_support::RedisServer;

use crate::queue::{Fields, connect, message, next};

/// Two failures in three retries, one crash, and a dead letter that has yet to be written.
pub const HISTORY: &str = "2:3:1700000000000:1:permanent";

/// The keys of the group `billing` on the stream `orders`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Group {
    pub streams: BTreeMap<String, Vec<(String, Fields)>>,
    /// The id and delivery count of each pending entry, for the streams that the group reads.
    pub pending: BTreeMap<String, Vec<(String, u64)>>,
    pub hashes: BTreeMap<String, Fields>,
}

/// Joins the group.
pub async fn source(redis: &RedisServer) -> RedisStreams<MultiplexedConnection> {
    let source = RedisStreams::new(connect(redis).await, "orders", "billing").await.expect("a group");
    source.payload_field("body").visibility_timeout(Duration::from_hours(1))
}

/// Leaves five messages on an empty server, each in the state that its id names, and returns the server's contents.
pub async fn write(redis: &RedisServer) -> Group {
    let messages = ["dead-again", "redriven-retried", "redriven", "dead", "crashed"].map(message);
    let publisher = RedisStreamsPublisher::new(connect(redis).await).payload_field("body");
    publisher.publish("orders", &messages).await.expect("XADD");
    let mut source = source(redis).await;
    let dead_letter_next = async || {
        let delivery = next(&source).await;
        source.dead_letter(&delivery, &Reason::unparsable("detail")).await.expect("a dead letter");
        source.ack(&delivery).await.expect("XACK");
    };
    for _ in 0..4 {
        dead_letter_next().await;
    }
    let _crashed = next(&source).await;
    assert_eq!(source.redrive_with(Redrive::new().limit(3)).await.expect("a redrive").total_selected(), 3);
    dead_letter_next().await;
    let mut retried = next(&source).await;
    retried.history = History::parse(HISTORY).expect("a history");
    source.retry(&retried, Duration::from_secs(1)).await.expect("a retry");
    source.close().await.expect("a reply");
    dump(&mut connect(redis).await).await
}

async fn dump(connection: &mut MultiplexedConnection) -> Group {
    let mut group = Group::default();
    for key in redis::cmd("KEYS").arg("*").query_async::<Vec<String>>(connection).await.expect("KEYS") {
        let Ok(entries) = redis::cmd("XRANGE").arg((&key, "-", "+")).query_async(connection).await else {
            let fields = redis::cmd("HGETALL").arg(&key).query_async(connection).await.expect("a stream or a hash");
            group.hashes.insert(key, fields);
            continue;
        };
        let mut xpending = redis::cmd("XPENDING");
        xpending.arg((&key, "billing", "-", "+", 10));
        if let Ok(pending) = xpending.query_async::<Vec<(String, String, u64, u64)>>(connection).await {
            group.pending.insert(key.clone(), pending.into_iter().map(|(id, _, _, count)| (id, count)).collect());
        }
        group.streams.insert(key, entries);
    }
    group
}
