//! The batches of commits that count crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::try_join_all;
use idem_queue::{Delivery, Kafka, Source};
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::time::Instant;

use super::apache::{Apache, CONSUMER, SERVER};
use super::{Mock, started};
use crate::suite::Broker;
use crate::{ms, until};

/// Counts the requests that read or commit offsets, in librdkafka's debug log.
struct Requests(Arc<AtomicUsize>);

impl ClientContext for Requests {
    fn log(&self, _: RDKafkaLogLevel, _: &str, message: &str) {
        let is_counted = ["Sent OffsetCommitRequest", "Sent OffsetFetchRequest"].iter().any(|it| message.contains(it));
        self.0.fetch_add(is_counted.into(), Relaxed);
    }
}

/// Receives `count` records, and returns them with the number of batches in which they came.
async fn receive<S: Source>(source: &S, count: usize) -> (Vec<Delivery<S::Receipt>>, usize) {
    let (mut deliveries, mut batches) = (Vec::new(), 0);
    until(async || {
        let received = source.receive(count).await.unwrap();
        batches += usize::from(!received.is_empty());
        deliveries.extend(received);
        deliveries.len() >= count
    })
    .await;
    (deliveries, batches)
}

#[tokio::test]
async fn partitions_share_their_requests_and_keep_their_own_crash_counts() {
    let mut broker = Apache::without_topics(CONSUMER);
    SERVER.create_topic(&broker.topic, 60, &[]).unwrap();
    let producer: FutureProducer = broker.config.create().unwrap();
    let payloads: Vec<_> =
        (0..60).map(|partition| (partition, ["done", "held"][usize::from(partition >= 40)])).collect();
    let record =
        |&(partition, payload)| FutureRecord::<(), str>::to(&broker.topic).partition(partition).payload(payload);
    try_join_all(payloads.iter().map(|payload| producer.send(record(payload), ms(30_000)))).await.unwrap();

    let requests = Arc::default();
    let mut config = broker.config.set("auto.commit.interval.ms", "600000").clone();
    config.set("debug", "protocol").set_log_level(RDKafkaLogLevel::Debug);
    let mut first = Kafka::with_context(&config, &broker.topic, Requests(Arc::clone(&requests))).unwrap();
    first.start(60).await.unwrap();
    let (deliveries, batches) = receive(&first, 60).await;
    let done = deliveries.iter().filter(|delivery| delivery.message.payload == "done");
    try_join_all(done.map(|delivery| first.ack(delivery))).await.unwrap();
    // Like a crash, this leaves the other records unsettled.
    drop(first);

    let (redelivered, _) = receive(&started(broker.member()).await, 20).await;
    let found: Vec<_> = redelivered.iter().map(|delivery| (&delivery.message.payload[..], delivery.crashes)).collect();
    assert_eq!(found, [(&b"held"[..], 1); 20]);
    // Each batch takes a read and a commit. The others acknowledge, or are librdkafka's own.
    assert!((3..=2 * batches + 10).contains(&requests.load(Relaxed)), "{requests:?} for {batches} batches");
}

#[tokio::test]
async fn a_commit_waits_for_the_previous_one_and_then_has_its_whole_timeout() {
    let broker = Mock::start().await;
    let producer: FutureProducer = broker.config.create().unwrap();
    let record = |partition| FutureRecord::<(), str>::to("q").partition(partition).payload("1");
    try_join_all([0, 1].map(|partition| producer.send(record(partition), ms(30_000)))).await.unwrap();

    let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
    let (deliveries, _) = receive(&source, 2).await;
    broker.cluster.broker_round_trip_time(1, ms(30_000)).unwrap();

    tokio::time::pause();
    let start = Instant::now();
    try_join_all(deliveries.iter().map(|delivery| source.ack(delivery))).await.unwrap();
    assert!(start.elapsed() >= ms(10_000), "each commit waits five seconds for its reply");
}
