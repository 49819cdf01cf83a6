//! The Kafka adapter on Apache Kafka, and on librdkafka's mock cluster where a test injects errors.
//!
//! The ignored tests are slow. `cargo xtask release-check --only kafka` runs them.

pub(crate) mod access;
pub(crate) mod apache;
mod backlogs;
mod blockage;
mod checkpoints;
mod codecs;
mod compaction;
mod faults;
mod fencing;
mod incidents;
mod outages;
mod payments;
mod rebalances;
mod records;
mod redrive;

use std::cell::{Cell, RefCell};
use std::future::ready;

use futures_util::future::join_all;
use idem_queue::{Kafka, KafkaPublisher, Message, Publisher, Redrive, RedriveReport, Source, json};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng as _, SeedableRng as _};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, TopicPartitionList};
use test_support::expect_within;

use self::apache::{Apache, PROTOCOLS};
use crate::suite::exits::exit_tests;
use crate::suite::{Broker, Ledger, consumer, next, numbers, shared_tests};
use crate::{AppError, ms, until};

pub(crate) const PARTITIONS: i32 = 4;

struct Mock {
    cluster: MockCluster<'static, DefaultProducerContext>,
    config: ClientConfig,
}

impl Broker for Mock {
    const SLOW_MILLIS: u64 = 10_000;
    /// The mock rebalances again if a follower syncs after the leader. An evicted consumer would receive its record
    /// twice even without a competitor.
    const COMPETITORS: usize = 1;

    async fn start() -> Self {
        test_support::keep_openssl_at_exit();
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("q", PARTITIONS, 1).unwrap();
        cluster.create_topic("q.dead", PARTITIONS, 1).unwrap();
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .set("group.id", "g")
            .set("session.timeout.ms", "6000")
            .set("max.poll.interval.ms", "6000")
            .set("heartbeat.interval.ms", "300")
            .set("fetch.wait.max.ms", "50")
            .set("auto.commit.interval.ms", "100");
        Self { cluster, config }
    }

    async fn source(&self) -> impl Source {
        Kafka::new(&self.config, "q").unwrap()
    }

    async fn dead_letter_source(&self) -> impl Source {
        Kafka::new(self.config.clone().set("group.id", "audit"), "q.dead").unwrap()
    }

    async fn publish(&self, messages: &[Message]) {
        KafkaPublisher::new(self.config.create().unwrap()).publish("q", messages).await.unwrap();
    }

    async fn reject_dead_letters(&self, reject: bool) {
        self.cluster.clear_request_errors(RDKafkaApiKey::Produce);
        if reject {
            self.cluster
                .request_errors(RDKafkaApiKey::Produce, &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE; 1000]);
        }
    }

    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport {
        // The mock does not reveal the settings of a topic.
        Kafka::new(&self.config, "q").unwrap().redrive_with(redrive.assume_not_compacted(true)).await.unwrap()
    }

    async fn backlog(&self) -> usize {
        backlog(&self.config, "q").await
    }
}

/// Returns the lag of the group in `config`.
async fn backlog(config: &ClientConfig, topic: &str) -> usize {
    let client: BaseConsumer = config.create().unwrap();
    let topic = topic.to_owned();
    let lag = move || {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(&topic, 0, PARTITIONS - 1);
        let committed = client.committed_offsets(partitions, ms(30_000)).ok()?;
        let end = |partition| Some(client.fetch_watermarks(&topic, partition, ms(30_000)).ok()?.1);
        let lag = |at: &TopicPartitionListElem<'_>| Some(end(at.partition())? - at.offset().to_raw()?.max(0));
        committed.elements().iter().map(lag).sum::<Option<i64>>()
    };
    // The requests fail while a partition has no leader.
    let found = tokio::task::spawn_blocking(move || {
        let mut found = None;
        expect_within(ms(120_000), || {
            found = lag();
            found.is_some()
        });
        found
    });
    found.await.unwrap().unwrap().try_into().unwrap()
}

shared_tests!(Apache);
exit_tests!(super::Apache);

/// Pads the messages so that a hundred overflow a partition's buffer.
fn large(count: u32) -> Vec<Message> {
    numbers(count).into_iter().map(|message| message.with_header("padding", vec![0; 30_000])).collect()
}

#[tokio::test]
async fn a_rebalance_with_running_handlers_and_paused_partitions_loses_nothing() {
    let run = async |protocol| {
        let broker = Apache::with(protocol).impatient();
        broker.publish(&large(400)).await;
        let ledger = &Ledger::new();
        let has_moved = &Cell::new(false);
        let drained = || until(async || ledger.calls.get() >= 400 && broker.backlog().await == 0);
        let stalling = json(|n| async move {
            ledger.book(n).await?;
            until(async || has_moved.get()).await;
            Ok(())
        });
        let joining = async {
            ledger.handled(4).await;
            let handler = json(|n| {
                has_moved.set(true);
                ledger.book(n)
            });
            consumer(broker.source().await).run(handler, drained()).await
        };
        tokio::try_join!(consumer(broker.source().await).run(stalling, drained()), joining).unwrap();
        assert!(ledger.calls.get() > 400, "the stalled records were redelivered");
        ledger.assert_booked_once(400, &broker).await;
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
async fn a_partition_stays_in_order_through_retries_and_pauses() {
    let broker = Apache::start().await;
    broker.publish(&large(140).into_iter().map(|message| message.with_key("same")).collect::<Vec<_>>()).await;
    let seen = RefCell::new(Vec::new());
    let calls = Cell::new(0);
    let handler = json(|n: u32| {
        if calls.replace(calls.get() + 1) < 15 {
            return ready(Err(AppError::Unavailable));
        }
        seen.borrow_mut().push(n);
        ready(Ok(()))
    });
    consumer(broker.source().await).run(handler, until(async || seen.borrow().contains(&139))).await.unwrap();
    assert_eq!(seen.take(), (0..140).collect::<Vec<_>>());
}

#[tokio::test]
async fn unsafe_settings_are_rejected_by_name() {
    let broker = Mock::start().await;
    for (name, value) in [
        ("enable.auto.offset.store", "1"),
        ("enable.auto.commit", "false"),
        ("acks", "0"),
        ("group.id", ""),
        ("auto.commit.interval.ms", "0"),
        ("transactional.id", "billing"),
        ("sasl.pasword", "secret"),
    ] {
        let error = format!("{:?}", Kafka::new(broker.config.clone().set(name, value), "q").unwrap_err());
        assert!(error.contains(name) && !error.contains("secret"), "{error}");
    }
    assert!(Kafka::new(&broker.config, "^pattern").is_err());
    assert!(Kafka::new(&broker.config, "q").unwrap().dead_letter_topic("q").start(1).await.is_err());
}

#[tokio::test]
async fn a_record_above_the_default_producer_limit_can_be_dead_lettered_and_redriven() {
    let broker = Mock::start().await;
    let producer = broker.config.clone().set("message.max.bytes", "2000000").create().unwrap();
    KafkaPublisher::new(producer).publish("q", &[Message::new(vec![0; 1_020_000])]).await.unwrap();
    let deliveries = Cell::new(0);
    let handler = |_: Message| {
        deliveries.update(|count| count + 1);
        ready(Err::<(), _>(AppError::Invalid))
    };
    consumer(broker.source().await).run(handler, until(async || deliveries.get() > 0)).await.unwrap();
    assert_eq!(broker.redrive(1).await, 1);
}

async fn started(mut source: Kafka) -> Kafka {
    source.start(1).await.unwrap();
    source
}

/// Acknowledges the next record and returns its payload.
async fn take(source: &Kafka) -> String {
    let delivery = next(source).await;
    source.ack(&delivery).await.unwrap();
    String::from_utf8(delivery.message.payload.into()).unwrap()
}

/// Creates messages for one partition.
fn ordered<const N: usize>(payloads: [&'static str; N]) -> [Message; N] {
    payloads.map(|payload| Message::new(payload).with_key("same"))
}

/// Returns pseudorandom bytes with only the bits of `mask`. With a narrow mask, gzip compresses them but lz4 does not.
fn noise(length: usize, mask: u8) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Xoshiro256PlusPlus::seed_from_u64(1).fill_bytes(&mut bytes);
    bytes.into_iter().map(|byte| byte & mask).collect()
}
