//! Runs `examples/redis_consumer`.

use std::process::Stdio;
use std::time::Duration;

use support::program::command;
use test_support::{Direction, Example, Proxy, RedisServer, Reply, Signal};
use tokio::io::{AsyncBufReadExt as _, BufReader};

const CONSUMER: &str = include_str!("../../examples/redis_consumer/main.rs");

#[test]
fn the_manual_shows_the_consumer_example() {
    let (_, program) = CONSUMER.split_once("\n\n").expect("a header");
    assert!(include_str!("../../docs/queues.md").contains(&format!("```rust,no_run\n{program}```")));
}

#[test]
fn four_deploys_of_the_manuals_consumer_repeat_none_of_500_receipts() {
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

#[tokio::test]
async fn the_redis_consumer_handles_a_large_entry_on_a_slow_link() {
    let server = RedisServer::start().unwrap();
    let payment = format!(r#"{{"id": "p1", "cents": 4200, "note": "{}"}}"#, "x".repeat(2_000_000));
    server.accepts(&["XADD", "payments", "*", "payload", &payment]).unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    proxy.throttle(Direction::ToClient, 20_000_000);

    let mut command = tokio::process::Command::from(command("redis_consumer"));
    let mut consumer = command.env("REDIS_URL", proxy.url()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(consumer.stdout.take().unwrap()).lines();
    let line = tokio::time::timeout(Duration::from_mins(1), lines.next_line()).await.expect("a receipt");
    assert_eq!(line.unwrap().unwrap(), "mailing a receipt for 4200 cents");
}

#[test]
fn the_other_services_call_ready_as_the_tested_examples_do() {
    for program in [CONSUMER, include_str!("../../idem-http/examples/sqlx_transaction.rs")] {
        assert!(program.contains("engine.ready().await?;"));
    }
}
