//! `idem redrive rabbitmq`

use std::sync::LazyLock;
use std::time::Duration;

use idem::queue::{Message, Publisher, RabbitMq, RabbitMqPublisher};
use lapin::options::BasicGetOptions;
use lapin::{Connection, ConnectionProperties};
use test_support::{Direction, Proxy, RabbitMqServer};

use super::{interrupt, letters, payments, recover_from_a_bad_deploy};
use crate::support::Shell;

static SERVER: LazyLock<RabbitMqServer> = LazyLock::new(|| RabbitMqServer::start().unwrap());

async fn open(queue: &str) -> (Connection, RabbitMq, RabbitMqPublisher) {
    let connect = || async { Connection::connect(&SERVER.url(), ConnectionProperties::default()).await };
    let source = RabbitMq::connect(connect, queue).await.unwrap();
    (connect().await.unwrap(), source, RabbitMqPublisher::connect(connect, "").await.unwrap())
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

/// Empties a queue, and returns its payloads.
async fn drain(connection: &Connection, queue: &str) -> String {
    let channel = connection.create_channel().await.unwrap();
    let mut payloads = String::new();
    while let Some(message) = channel.basic_get(queue.into(), BasicGetOptions { no_ack: true }).await.unwrap() {
        payloads.push_str(str::from_utf8(&message.data).unwrap());
    }
    payloads
}

#[tokio::test]
async fn a_limited_redrive_moves_what_its_preview_showed_and_reads_no_further() {
    let (connection, _source, publisher) = open("limit").await;
    let shell = Shell::new("");
    let command = format!("idem redrive rabbitmq limit --newer-than any --limit 2 --broker {}", SERVER.url());
    let reasons = ["mismatch", "crashed", "permanent", "unparsable", "crashed", "permanent", "crashed"];
    let with_reason = |(message, reason): (Message, _)| message.with_header("idem-dead-reason", reason);
    let letters: Vec<_> = payments(reasons.len()).into_iter().zip(reasons).map(with_reason).collect();
    // A dead letter that --yes has read and not moved is at the end of the queue.
    for (filter, moved, remaining) in [("", "12", "34560"), ("--reason crashed", "14", "56023")] {
        publisher.publish("limit.dead", &letters).await.unwrap();
        let preview = shell.json(&format!("{command} {filter} --by-reason")).remove(0);
        let report = shell.json(&format!("{command} {filter} --yes")).remove(0);
        for field in ["selected", "skipped", "total"] {
            assert_eq!(report[field], preview[field], "{filter}");
        }
        assert_eq!(drain(&connection, "limit").await, moved);
        assert_eq!(drain(&connection, "limit.dead").await, remaining);
    }
}
