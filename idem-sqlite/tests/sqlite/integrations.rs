//! The attribute, the HTTP layer, a consumer and a migration on the store.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::routing::post;
use idem::http::IdempotencyLayer;
use idem::queue::{Consumer, Message, Publisher, RedisStreams, RedisStreamsPublisher, json};
use idem::{Engine, Error, Fallback, RedisStore, SqliteStore, idempotent, with_engine};
use test_support::RedisServer;
use tokio::sync::Notify;
use tower::ServiceExt;

use crate::support::{Db, LIMIT, replays};

#[idempotent(name = "mail.welcome", key = user, skip(sent))]
async fn send_welcome(sent: &AtomicU32, user: u64) -> Result<u32, Error> {
    Ok(sent.fetch_add(1, SeqCst))
}

#[tokio::test]
async fn a_function_runs_once_across_restarts() {
    let db = Db::new();
    let sent = AtomicU32::new(0);
    for _ in 0..2 {
        assert_eq!(with_engine(db.engine(), send_welcome(&sent, 7)).await, Ok(0));
    }
    assert_eq!(sent.load(SeqCst), 1);
}

#[tokio::test]
async fn a_route_runs_once_across_restarts() {
    static ORDERS: AtomicU32 = AtomicU32::new(0);
    let db = Db::new();
    for _ in 0..2 {
        let handler = post(async || format!("order {}", ORDERS.fetch_add(1, SeqCst)));
        let router =
            Router::new().route("/orders", handler.layer(IdempotencyLayer::shared(&db.engine()).name("orders")));
        let request = Request::post("/orders").header("idempotency-key", "8e03978e-40d5-43e8-bc93-6894a57f9324");
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(to_bytes(response.into_body(), 1024).await.unwrap(), "order 0");
    }
    assert_eq!(ORDERS.load(SeqCst), 1);
}

#[tokio::test]
async fn a_consumer_handles_a_duplicate_once_across_restarts() {
    let db = Db::new();
    let server = RedisServer::start().unwrap();
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    let client = redis::Client::open(server.url()).unwrap();
    let connect = async || client.get_multiplexed_async_connection_with_config(&config).await.unwrap();
    let sent = AtomicU32::new(0);
    for _ in 0..2 {
        let source = RedisStreams::new(connect().await, "users", "mailer").await.unwrap();
        RedisStreamsPublisher::new(connect().await).publish("users", &[Message::new("7")]).await.unwrap();
        let engine = db.engine();
        let finished = Notify::new();
        let handler = async |user: u64| {
            let result = with_engine(engine.clone(), send_welcome(&sent, user)).await;
            finished.notify_one();
            assert_eq!(result, Ok(0));
            result
        };
        Consumer::new(source).run(json(handler), finished.notified()).await.unwrap();
    }
    assert_eq!(sent.load(SeqCst), 1);
}

#[tokio::test]
async fn orders_run_once_during_a_move_to_redis_and_back() {
    let db = Db::new();
    let server = RedisServer::start().unwrap();
    let redis = || RedisStore::from_url(&server.url()).unwrap();
    let build = |builder: idem::EngineBuilder, old| builder.fallback(old).store_timeout(LIMIT).build().unwrap();
    let before = db.engine();
    let from_sqlite = || Fallback::new().store(SqliteStore::open_existing(&db.path).unwrap());
    let steps = [
        before,
        build(Engine::builder(redis()), from_sqlite().overlap()),
        build(Engine::builder(redis()), from_sqlite()),
        build(Engine::builder(db.store()), Fallback::new().store(redis()).overlap()),
        build(Engine::builder(db.store()), Fallback::new().store(redis())),
    ];
    for (step, engine) in steps.iter().enumerate() {
        for order in 0..=step {
            assert_eq!(replays(engine, &order.to_string()).await, order < step, "order {order} in step {step}");
        }
    }
    let in_sqlite = "SELECT count(*) FROM idem_records WHERE CAST(record AS TEXT) LIKE '1C%'";
    assert_eq!(db.number(in_sqlite), 3, "orders 2 and 3 went to Redis");
}
