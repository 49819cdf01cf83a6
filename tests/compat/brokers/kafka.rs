//! The Kafka topics, groups and headers of each release. `idem-queue` runs these tests with its `rdkafka` feature.

use idem_queue::{Kafka, KafkaPublisher, Message, Publisher, Reason, Source};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Headers;
use rdkafka::mocking::MockCluster;
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};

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
    assert_eq!(Kafka::new(&config, "q").unwrap().redrive(1).await.unwrap(), 1);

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
