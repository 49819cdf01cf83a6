//! A webhook that is acknowledged at once.

use axum::{extract::State, http::StatusCode};
use idem::idempotent;
use redis::aio::MultiplexedConnection;

async fn receive(State(mut redis): State<MultiplexedConnection>, body: String) -> StatusCode {
    match redis::cmd("XADD").arg(&["billing-events", "*", "payload", &body]).exec_async(&mut redis).await {
        Ok(()) => StatusCode::NO_CONTENT,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE, // the sender retries
    }
}

#[idempotent(name = "billing.event", key = event.id, skip_all, retention = "30d")]
async fn process(event: Event) -> anyhow::Result<()> {
    apply_event(event).await // your code
}

// The rest tests the recipe.

use std::time::Duration;

use idem::queue::{Consumer, RedisStreams, json};

#[derive(serde::Deserialize)]
struct Event {
    id: String,
}

static APPLIED: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());

async fn apply_event(event: Event) -> anyhow::Result<()> {
    APPLIED.lock().expect("the list").push(event.id);
    Ok(())
}

#[tokio::test]
async fn an_event_that_is_delivered_twice_is_processed_once() {
    idem::test_engine!();
    let server = test_support::RedisServer::start().unwrap();
    let client = redis::Client::open(server.url()).unwrap();
    let connect = async || client.get_multiplexed_async_connection().await.unwrap();
    let redis = connect().await;
    for id in ["a", "a", "b"] {
        assert_eq!(receive(State(redis.clone()), format!(r#"{{"id": "{id}"}}"#)).await, StatusCode::NO_CONTENT);
    }
    let source = RedisStreams::new(connect().await, "billing-events", "billing").await.unwrap();
    let is_done = async {
        while !APPLIED.lock().unwrap().contains(&"b".to_owned()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let consuming = Box::pin(Consumer::new(source).concurrency(1).run(json(process), is_done));
    tokio::time::timeout(Duration::from_secs(60), consuming).await.unwrap().unwrap();
    assert_eq!(*APPLIED.lock().unwrap(), ["a", "b"]);
    server.kill().unwrap();
    assert_eq!(receive(State(redis), String::new()).await, StatusCode::SERVICE_UNAVAILABLE);
}
