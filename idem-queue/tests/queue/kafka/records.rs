//! Records that only a real broker or another producer creates.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use idem_queue::{KafkaPublisher, Message, Publisher, Reason, Redrive, Source, json};
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::message::Headers;
use rdkafka::producer::{FutureProducer, Producer};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use test_support::KafkaServer;
use tokio::time::timeout;

use super::apache::{Apache, EAGER};
use super::{PARTITIONS, noise, ordered, started, take};
use crate::suite::{Broker, Ledger, consumer, next, peek};
use crate::until;

const LIMIT: Duration = Duration::from_mins(2);

/// Returns a client that reads the topic from its start, without joining the group.
fn reader(broker: &Apache, partitions: i32) -> StreamConsumer {
    let client: StreamConsumer = broker.config.clone().set("enable.auto.commit", "false").create().unwrap();
    let mut all = TopicPartitionList::new();
    all.add_partition_range(&broker.topic, 0, partitions - 1);
    all.set_all_offsets(Offset::Beginning).unwrap();
    client.assign(&all).unwrap();
    client
}

#[tokio::test]
async fn records_from_java_are_read_and_redriven_to_their_own_partitions() {
    let broker = Apache::with(EAGER);
    let mut java = KafkaServer::java().unwrap();
    java.args(["tests/queue/kafka/Producer.java", broker.config.get("bootstrap.servers").unwrap(), &broker.topic]);
    let output = java.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let source = started(broker.member()).await;
    for _ in 0..12 {
        let delivery = next(&source).await;
        let Message { id, key, payload, .. } = &delivery.message;
        let n: u32 = serde_json::from_slice(payload).unwrap();
        assert_eq!((id, key), (&Some(format!("id-{n}")), &Some(format!("key-{n}").into())));
        assert_eq!(delivery.message.header("null"), Some(&b""[..]));
        source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
        source.ack(&delivery).await.unwrap();
    }
    assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 12);

    let client = reader(&broker, PARTITIONS);
    let mut partitions = [BTreeMap::new(), BTreeMap::new()];
    for _ in 0..24 {
        let record = timeout(LIMIT, client.recv()).await.unwrap().unwrap();
        let is_copy = record.headers().unwrap().iter().any(|header| header.key == "idem-dead-redriven-for");
        partitions[usize::from(is_copy)].insert(record.key().unwrap().escape_ascii().to_string(), record.partition());
    }
    let [originals, copies] = partitions;
    assert_eq!(copies, originals);
}

#[tokio::test]
async fn aborted_records_and_transaction_markers_are_skipped() {
    let broker = Apache::with(EAGER);
    let producer: FutureProducer = broker.config.clone().set("transactional.id", &broker.topic).create().unwrap();
    producer.init_transactions(LIMIT).unwrap();
    let write = async |topic: &str, payload| {
        producer.begin_transaction().unwrap();
        KafkaPublisher::new(producer.clone()).publish(topic, &ordered([payload])).await.unwrap();
        if payload == "aborted" { producer.abort_transaction(LIMIT) } else { producer.commit_transaction(LIMIT) }
            .unwrap();
    };
    for payload in ["a", "aborted", "b", "c"] {
        write(&broker.topic, payload).await;
    }
    let mut source = started(broker.member()).await;
    assert_eq!([take(&source).await, take(&source).await], ["a", "b"]);
    source.close().await.unwrap();

    // The committed offset is now that of a marker, and the crash is counted for the record behind it.
    assert_eq!(next(&started(broker.member()).await).await.message.payload, "c");
    let source = started(broker.member()).await;
    let delivery = next(&source).await;
    assert_eq!((&*delivery.message.payload, delivery.crashes), (&b"c"[..], 1));
    source.ack(&delivery).await.unwrap();

    for payload in ["aborted", "dead"] {
        write(&broker.dead_topic(), payload).await;
    }
    let redrive = async || broker.redrive_with(Redrive::new().reasons(["other"])).await.total_selected();
    until(async || redrive().await == 1).await;
    assert_eq!((&*take(&source).await, redrive().await), ("dead", 0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_resumes_in_a_compaction_gap_and_inherits_no_crash() {
    let server = KafkaServer::start_with(1, &["log.cleaner.backoff.ms=100"]).unwrap();
    let broker = Apache::named(&server.bootstrap_servers(), "q", EAGER);
    let settings = [("cleanup.policy", "compact"), ("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
    server.create_topic("q", 1, &settings).unwrap();
    let records = [("a", "old"), ("b", "kept"), ("c", "old"), ("a", "a"), ("c", "c")];
    broker.publish(&records.map(|(key, payload)| Message::new(payload).with_key(key))).await;
    assert_eq!(next(&started(broker.member()).await).await.message.payload, "old");

    // Only closed segments are compacted, and a new record closes one.
    until(async || {
        broker.publish(&ordered(["filler"])).await;
        timeout(LIMIT, reader(&broker, 1).recv()).await.unwrap().unwrap().offset() > 0
    })
    .await;
    let source = started(broker.member()).await;
    let delivery = next(&source).await;
    assert_eq!((&*delivery.message.payload, delivery.crashes), (&b"kept"[..], 0));
    source.ack(&delivery).await.unwrap();
    assert_eq!([take(&source).await, take(&source).await], ["a", "c"]);
}

#[tokio::test]
async fn an_oversized_dead_letter_blocks_its_partition_until_the_limit_is_raised() {
    let broker = Apache::with(EAGER);
    let producer = broker.config.clone().set("message.max.bytes", "2000000").create().unwrap();
    // This fits the broker's default limit of 1,048,588 bytes, but not with the dead-letter headers, and it does not
    // compress.
    let large = Message::new(noise(1_048_400, u8::MAX)).with_key("same");
    KafkaPublisher::new(producer).publish(&broker.topic, slice::from_ref(&large)).await.unwrap();
    broker.publish(&ordered(["1"])).await;
    let mut source = started(broker.member()).await;
    let error = source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap_err();
    assert!(error.to_string().contains("MessageSizeTooLarge"), "{error}");
    source.close().await.unwrap();

    broker.reject_dead_letters(false).await;
    let ledger = Ledger::new();
    consumer(broker.member()).run(json(|n| ledger.book(n)), ledger.handled(1)).await.unwrap();
    assert!(peek(broker.dead_letter_source().await, 1).await[0].payload == large.payload);
    assert_eq!(broker.redrive(1).await, 1);
}
