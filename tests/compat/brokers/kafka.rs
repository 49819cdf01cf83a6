//! The Kafka topics, groups and headers of each release. `idem-queue` runs these tests with its `rdkafka` feature.

use std::time::UNIX_EPOCH;

use idem_queue::{Kafka, KafkaPublisher, Message, Publisher, Reason, Redrive, Source};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};

use crate::suite::{everything, next};
use crate::{ms, until};

#[tokio::test]
async fn topics_groups_and_headers_of_3193f33_are_read_and_written() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("q", 1, 1).unwrap();
    cluster.create_topic("q.dead", 1, 1).unwrap();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers()).set("group.id", "g");
    KafkaPublisher::new(config.create().unwrap()).publish("q", &[Message::new("5").with_id("id")]).await.unwrap();

    let mut source = Kafka::new(&config, "q").unwrap().dead_letter_topic("q.dead");
    source.start(1).await.unwrap();
    until(async || {
        let Some(delivery) = source.receive(1).await.unwrap().pop() else { return false };
        assert_eq!(delivery.message.id.as_deref(), Some("id"));
        source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
        true
    })
    .await;
    source.close().await.unwrap();
    // This finds the dead letter only if `q.dead` is also the default topic.
    assert_eq!(Kafka::new(&config, "q").unwrap().redrive_with(Redrive::new()).await.unwrap().total_selected(), 1);

    let client: BaseConsumer = config.set("group.id", "g.redrive").create().unwrap();
    let mut dead = TopicPartitionList::new();
    dead.add_partition_offset("q.dead", 0, Offset::Beginning).unwrap();
    let committed = client.committed_offsets(dead.clone(), ms(60_000)).unwrap();
    assert_eq!(committed.elements()[0].offset(), Offset::Offset(1));
    client.assign(&dead).unwrap();
    let record = (0..1200).find_map(|_| client.poll(ms(100))).unwrap().unwrap();
    for (name, value) in [
        ("idem-id", "id"),
        ("idem-dead-reason", "unparsable"),
        ("idem-dead-error", "detail"),
        ("idem-dead-may-have-run", "false"),
    ] {
        let found = record.headers().unwrap().iter().find(|header| header.key == name);
        assert_eq!(found.and_then(|header| header.value), Some(value.as_bytes()), "{name}");
    }
}

/// The headers of the record at `offset`, as `name=value`.
fn headers_at(client: &BaseConsumer, topic: &str, offset: i64) -> Vec<String> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Offset(offset)).unwrap();
    client.assign(&list).unwrap();
    let record = (0..1200).find_map(|_| client.poll(ms(100))).unwrap().unwrap();
    let headers = record.headers().unwrap().iter();
    headers.map(|header| format!("{}={}", header.key, header.value.unwrap().escape_ascii())).collect()
}

#[tokio::test]
async fn redrive_headers_and_crash_counts_of_37d4830_are_read_and_written() {
    const HISTORY: &str = "2:3:1700000000000:1:permanent";
    let cluster = MockCluster::new(1).unwrap();
    for topic in ["q", "q.dead", "q.g", "r.g"] {
        cluster.create_topic(topic, 1, 1).unwrap();
    }
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers()).set("group.id", "g");
    let publisher = KafkaPublisher::connect(&config).unwrap();
    let redriven = |group| Message::new("5").with_id(group).with_header("idem-dead-redriven-for", format!("q/{group}"));
    publisher.publish("q", &[redriven("g"), redriven("other"), Message::new("5").with_id("last")]).await.unwrap();
    let dead = |group| Message::new("5").with_header("idem-dead-group", group);
    let dead = [dead("other"), dead("g").with_header("idem-dead-redrive-topic", "r.g")];
    publisher.publish("q.dead", &dead).await.unwrap();

    let client: BaseConsumer = config.clone().set("enable.auto.commit", "false").create().unwrap();
    let mut checkpoint = TopicPartitionList::new();
    checkpoint.add_partition_offset("q", 0, Offset::Offset(0)).unwrap();
    checkpoint.elements()[0].set_metadata(format!("idem 2 {HISTORY}"));
    client.commit(&checkpoint, CommitMode::Sync).unwrap();

    let mut source = Kafka::new(&config, "q").unwrap().redrive_topic("q.g");
    source.start(1).await.unwrap();
    let first = next(&source).await;
    assert_eq!((first.message.id.as_deref(), first.crashes), (Some("g"), 2));
    assert_eq!(first.history.to_string(), HISTORY);
    let committed = client.committed_offsets(checkpoint, ms(60_000)).unwrap();
    assert_eq!(committed.elements()[0].metadata(), format!("idem 3 {HISTORY}"));
    source.dead_letter(&first, &Reason::unparsable("detail")).await.unwrap();
    source.ack(&first).await.unwrap();
    assert_eq!(next(&source).await.message.id.as_deref(), Some("last"));
    source.close().await.unwrap();

    assert_eq!(source.redrive_with(everything()).await.unwrap().total_selected(), 2);
    for (topic, offset, header) in [
        ("q.dead", 2, "idem-dead-group=g"),
        ("q.dead", 2, "idem-dead-origin=q/0/0"),
        ("q.dead", 2, "idem-dead-redrive-topic=q.g"),
        ("q.g", 0, "idem-dead-redriven-for=q.g/g"),
        ("r.g", 0, "idem-dead-redriven-for=r.g/g"),
    ] {
        let headers = headers_at(&client, topic, offset);
        assert!(headers.iter().any(|found| found == header), "{header}: {headers:?}");
    }
}

/// The constructor that 37d4830 added and no test here calls.
const _: fn(&ClientConfig) =
    |config| drop(KafkaPublisher::connect_with_context(config, rdkafka::client::DefaultClientContext));

#[tokio::test]
async fn redrive_markers_and_dead_letter_times_of_0060c40_are_read_and_written() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("q", 4, 1).unwrap();
    cluster.create_topic("q.dead", 1, 1).unwrap();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers()).set("group.id", "g");
    let letter = |id, reason| {
        vec![("idem-id", id), ("idem-dead-reason", reason), ("idem-dead-group", "g"), ("idem-dead-origin", "q/0/7")]
    };
    let marker = |group, range| vec![("idem-dead-redriven", range), ("idem-dead-group", group)];
    let producer: FutureProducer = config.create().unwrap();
    let now = i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    for (hours_ago, headers) in [
        (13, letter("old", "permanent")),
        (11, letter("mismatched", "mismatch")),
        (11, letter("copied", "crashed")),
        (11, letter("waiting", "unparsable")),
        (1, marker("g.redrive", "2..3")),
        (1, marker("other.redrive", "0..4")),
    ] {
        let add = |all: OwnedHeaders, (key, value)| all.insert(Header::<&str> { key, value: Some(value) });
        let record = FutureRecord::to("q.dead").key("customer").payload("5").timestamp(now - hours_ago * 3_600_000);
        producer.send(record.headers(headers.into_iter().fold(OwnedHeaders::new(), add)), ms(60_000)).await.unwrap();
    }

    let source = Kafka::new(&config, "q").unwrap();
    let report = source.redrive_with(Redrive::new().assume_not_compacted(true)).await.unwrap();
    assert_eq!(report.selected, [("unparsable", 1)].into());
    assert_eq!((report.too_old, report.skipped), ([("permanent", 1)].into(), [("mismatch", 1)].into()));

    let client: BaseConsumer = config.set("enable.auto.commit", "false").create().unwrap();
    for (topic, offset, header) in [
        ("q", 0, "idem-id=waiting"),
        ("q.dead", 6, "idem-dead-redriven=2..4"),
        ("q.dead", 6, "idem-dead-group=g.redrive"),
        ("q.dead", 6, "idem-dead-redriven-for=q.dead/g.redrive"),
    ] {
        let headers = headers_at(&client, topic, offset);
        assert!(headers.iter().any(|found| found == header), "{header}: {headers:?}");
    }
    // Compaction keeps one marker per key.
    let mut written = TopicPartitionList::new();
    written.add_partition_offset("q.dead", 0, Offset::Offset(6)).unwrap();
    client.assign(&written).unwrap();
    assert_eq!((0..1200).find_map(|_| client.poll(ms(100))).unwrap().unwrap().key(), Some(&b"g.redrive/2"[..]));
}

#[tokio::test]
async fn first_failures_and_lz4_dead_letters_of_99ffc32_are_read_and_written() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("q", 1, 1).unwrap();
    cluster.create_topic("q.dead", 1, 1).unwrap();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers()).set("group.id", "g");
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let hours_ago = |hours: u128| (now - hours * 3_600_000).to_string();
    let letter = |reason, first_failure: String| {
        // The payload must be compressible, or librdkafka sends it uncompressed.
        let message = Message::new("5".repeat(1000)).with_id(reason).with_header("idem-dead-group", "g");
        message.with_header("idem-dead-reason", reason).with_header("idem-first-failure", first_failure)
    };
    let letters =
        [letter("permanent", hours_ago(13)), letter("crashed", "0".to_owned()), letter("unparsable", hours_ago(11))];
    let producer = config.clone().set("compression.codec", "lz4").create().unwrap();
    KafkaPublisher::new(producer).publish("q.dead", &letters).await.unwrap();

    let mut source = Kafka::new(&config, "q").unwrap();
    let report = source.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!(report.selected, [("unparsable", 1)].into());
    assert_eq!(report.too_old, [("crashed", 1), ("permanent", 1)].into());

    cluster.create_topic("again.dead", 1, 1).unwrap();
    source = source.dead_letter_topic("again.dead");
    source.start(1).await.unwrap();
    let delivery = next(&source).await;
    assert_eq!(delivery.message.header("idem-first-failure"), None);
    source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
    source.close().await.unwrap();

    let client: BaseConsumer = config.set("enable.auto.commit", "false").create().unwrap();
    for topic in ["q", "again.dead"] {
        let headers = headers_at(&client, topic, 0);
        assert!(headers.contains(&format!("idem-first-failure={}", hours_ago(11))), "{topic}: {headers:?}");
    }
}
