//! The examples and the manual's programs repeat nothing when a signal stops them under load.

#[cfg(all(feature = "axum", feature = "macros", feature = "redis"))]
mod service;

const CONSUMER: &str = include_str!("../../examples/redis_consumer/main.rs");

#[test]
fn the_manual_shows_the_consumer_example() {
    let (_, program) = CONSUMER.split_once("\n\n").expect("a header");
    assert!(include_str!("../../docs/queues.md").contains(&format!("```rust,no_run\n{program}```")));
}

#[cfg(all(feature = "macros", feature = "redis", feature = "redis-streams"))]
#[test]
fn four_deploys_of_the_manuals_consumer_repeat_none_of_500_receipts() {
    use test_support::{Example, RedisServer, Reply, Signal};

    let redis = RedisServer::start().expect("a Redis");
    let mut client = redis.client().expect("a connection");
    let mut receipts = Vec::new();
    let mut expected = Vec::new();
    for (deploy, signal) in
        [Signal::TERM, Signal::TERM, Signal::TERM, Signal::TERM, Signal::INT].into_iter().enumerate()
    {
        // Each process gets new messages, however many the previous one handled before its signal arrived.
        for cents in (1..=100).map(|number| deploy * 100 + number) {
            let payment = format!(r#"{{"id": "p{cents}", "cents": {cents}}}"#);
            client.call(&["XADD", "payments", "*", "payload", &payment]).expect("an entry");
            expected.push(format!("mailing a receipt for {cents} cents"));
        }
        let consumer = Example::start("redis_consumer", &[], &redis).expect("the example starts");
        consumer.lines(if signal == Signal::TERM { 40 } else { 500 - receipts.len() }).expect("receipts");
        receipts.extend(consumer.stop(signal).expect("a graceful shutdown"));
        let pending = client.call(&["XPENDING", "payments", "billing", "-", "+", "500"]).expect("a reply");
        assert_eq!(pending, Reply::Array(Vec::new()), "these entries would be redelivered");
    }
    receipts.sort();
    expected.sort();
    assert_eq!(receipts, expected);
}

#[cfg(all(feature = "axum", feature = "macros", feature = "redis"))]
#[tokio::test]
async fn the_axum_example_finishes_its_requests_on_sigterm() {
    service::check_deploys("axum_service", ["/orders", "/pickups"], r#"{"grams": 4200}"#).await;
}

#[cfg(all(feature = "axum", feature = "macros", feature = "redis"))]
#[test]
fn the_axum_examples_check_their_store_at_startup() {
    service::check_startup("axum_service");
    service::check_startup("checkout");
}

#[test]
fn the_other_services_call_ready_as_the_tested_examples_do() {
    for program in [CONSUMER, include_str!("../../idem-http/examples/sqlx_transaction.rs")] {
        assert!(program.contains("engine.ready().await?;"));
    }
}
