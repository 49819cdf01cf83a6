//! `idem redrive rabbitmq`

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use idem::queue::{Publisher, RabbitMq, RabbitMqPublisher};
use lapin::options::BasicGetOptions;
use lapin::{Connection, ConnectionProperties};
use test_support::{Direction, Proxy, RabbitMqServer};

use super::{interrupt, letters, payments, recover_from_a_bad_deploy};
use crate::support::Shell;

static SERVER: LazyLock<RabbitMqServer> = LazyLock::new(|| RabbitMqServer::start().unwrap());

async fn open(queue: &str) -> (Arc<Connection>, RabbitMq, RabbitMqPublisher) {
    let connection = Arc::new(Connection::connect(&SERVER.url(), ConnectionProperties::default()).await.unwrap());
    let source = RabbitMq::new(Arc::clone(&connection), queue).await.unwrap();
    (Arc::clone(&connection), source, RabbitMqPublisher::new(connection, ""))
}

#[tokio::test]
async fn a_bad_deploy_is_redriven() {
    let (_, source, publisher) = open("deploy").await;
    publisher.publish("deploy", &payments(5)).await.unwrap();
    let command = format!("idem redrive rabbitmq deploy --broker {}", SERVER.url());
    recover_from_a_bad_deploy(source, &Shell::new(""), &command, "--by-reason").await;
}

#[tokio::test]
async fn mistakes_are_errors_and_create_no_queue() {
    let (connection, ..) = open("payments").await;
    let shell = Shell::new("");
    for flag in ["", "--by-reason", "--yes"] {
        let line = format!("idem redrive rabbitmq paymnets --broker {} {flag}", SERVER.url());
        shell.prints(1, &line, r#"the queue "paymnets" does not exist"#);
    }
    for name in ["paymnets", "paymnets.dead", "paymnets.retry.250"] {
        let passive = lapin::options::QueueDeclareOptions { passive: true, ..Default::default() };
        let channel = connection.create_channel().await.unwrap();
        assert!(channel.queue_declare(name.into(), passive, lapin::types::FieldTable::default()).await.is_err());
    }
    let text = shell.exits(
        1,
        &format!("idem redrive rabbitmq payments --broker {}", SERVER.url().replace("//", "//guest:hunter2@")),
    );
    assert!(text.contains("payments") && text.contains("ACCESS") && !text.contains("hunter2"), "{text}");
}

#[tokio::test]
async fn the_default_report_publishes_nothing_and_interruptions_duplicate_nothing() {
    let (_, source, publisher) = open("large").await;
    let shell = Shell::new("");
    publisher.publish("large.dead", &letters(500, "crashed")).await.unwrap();
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let command =
        format!("idem redrive rabbitmq large --newer-than any --broker amqp://127.0.0.1:{}/%2f", proxy.port());
    let report = shell.json(&command).remove(0);
    assert!(report["total"] == 500 && report["selected"].is_null(), "{report}");
    let sent = || proxy.received(Direction::ToServer);
    let handshake = sent();
    assert!(handshake < 2000, "{handshake}");

    proxy.delay(Direction::ToClient, Duration::from_millis(10));
    let mut moved = 0;
    for flag in ["--by-reason", "--by-reason", "--by-reason", "--yes", "--yes"] {
        let before = sent();
        moved += interrupt(&shell, &format!("{command} {flag}"), async || sent() > before + handshake + 1000).await;
    }
    assert_eq!((moved > 0, source.count_dead_letters().await.unwrap()), (true, 500 - moved));
}

#[tokio::test]
async fn the_dead_letters_beyond_the_limit_are_not_read_even_after_one_was_skipped() {
    let (connection, _source, publisher) = open("limit").await;
    let shell = Shell::new("");
    let command = format!("idem redrive rabbitmq limit --newer-than any --limit 2 --broker {}", SERVER.url());
    let channel = connection.create_channel().await.unwrap();
    let take = async || channel.basic_get("limit.dead".into(), BasicGetOptions { no_ack: true }).await.unwrap();
    for flag in ["--yes", "--by-reason"] {
        publisher.publish("limit.dead", &[letters(1, "mismatch"), letters(10, "crashed")].concat()).await.unwrap();
        assert_eq!(shell.json(&format!("{command} {flag}"))[0]["selected"]["crashed"], 2);
        // A dead letter that was read and not moved is now at the end of the queue.
        assert_eq!(take().await.unwrap().data, b"2", "{flag}");
        while take().await.is_some() {}
    }
}
