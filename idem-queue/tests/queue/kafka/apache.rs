//! A topic and a consumer group on Apache Kafka.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use idem_queue::{Kafka, KafkaPublisher, Message, Publisher, Redrive, RedriveReport, Source};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use test_support::KafkaServer;

use super::{PARTITIONS, backlog};
use crate::suite::Broker;
use crate::suite::exits::Remote;
use crate::until;

/// Shared by the tests that do not kill it.
pub(super) static SERVER: LazyLock<KafkaServer> = LazyLock::new(|| KafkaServer::start_with_acls().unwrap());

/// The client setting that selects a rebalance protocol.
pub(crate) type Protocol = (&'static str, &'static str);
pub(crate) const EAGER: Protocol = ("group.protocol", "classic");
pub(super) const COOPERATIVE: Protocol = ("partition.assignment.strategy", "cooperative-sticky");
pub(super) const CONSUMER: Protocol = ("group.protocol", "consumer");
pub(super) const PROTOCOLS: [Protocol; 3] = [EAGER, COOPERATIVE, CONSUMER];

pub(crate) struct Apache {
    /// Also the name of the group.
    pub(super) topic: String,
    pub(crate) config: ClientConfig,
}

fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("q{}", COUNT.fetch_add(1, Relaxed))
}

impl Apache {
    /// Uses the client's default settings, and creates no topics.
    pub(crate) fn named(servers: &str, topic: &str, (name, value): Protocol) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", servers).set("group.id", topic).set(name, value);
        Self { topic: topic.to_owned(), config }
    }

    pub(super) fn without_topics(protocol: Protocol) -> Self {
        Self::named(&SERVER.bootstrap_servers(), &unique_name(), protocol)
    }

    pub(super) fn on(server: &KafkaServer, protocol: Protocol) -> Self {
        let broker = Self::named(&server.bootstrap_servers(), &unique_name(), protocol);
        for topic in [&broker.topic, &broker.dead_topic()] {
            server.create_topic(topic, PARTITIONS, &[]).unwrap();
        }
        broker
    }

    pub(super) fn with(protocol: Protocol) -> Self {
        Self::on(&SERVER, protocol)
    }

    /// Shortens the client's intervals, so that a test waits less.
    pub(super) fn impatient(mut self) -> Self {
        self.config.set("fetch.wait.max.ms", "100").set("auto.commit.interval.ms", "100");
        if self.config.get(CONSUMER.0) != Some(CONSUMER.1) {
            self.config.set("heartbeat.interval.ms", "300");
        }
        self
    }

    pub(super) fn dead_topic(&self) -> String {
        format!("{}.dead", self.topic)
    }

    pub(crate) fn member(&self) -> Kafka {
        Kafka::new(&self.config, &self.topic).unwrap()
    }

    pub(super) async fn publish_to(&self, topic: &str, messages: &[Message]) {
        KafkaPublisher::new(self.config.create().unwrap()).publish(topic, messages).await.unwrap();
    }

    pub(super) fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.config.create().unwrap()
    }

    /// Changes a topic on the shared server, and resets its other settings.
    pub(super) async fn configure(&self, topic: &str, name: &str, value: &str) {
        let admin = self.admin();
        let options = AdminOptions::new();
        let topic = ResourceSpecifier::Topic(topic);
        admin.alter_configs(&[AlterConfig::new(topic).set(name, value)], &options).await.unwrap().remove(0).unwrap();
        until(async || {
            let described = admin.describe_configs(&[topic], &options).await.unwrap().remove(0).unwrap();
            described.get(name).unwrap().value.as_deref() == Some(value)
        })
        .await;
        // A broker reports a change just before it applies it, but applies it before it reports the next one.
        SERVER.create_topic(&unique_name(), 1, &[]).unwrap();
    }
}

impl Broker for Apache {
    const SLOW_MILLIS: u64 = 10_000;
    /// A competitor that joins late rebalances the group, which redelivers the record. An evicted consumer would
    /// receive its record twice even without one.
    const COMPETITORS: usize = 1;

    async fn start() -> Self {
        let mut broker = Self::with(EAGER).impatient();
        broker.config.set("session.timeout.ms", "6000").set("max.poll.interval.ms", "6000");
        broker
    }

    async fn source(&self) -> impl Source {
        self.member()
    }

    async fn dead_letter_source(&self) -> impl Source {
        Kafka::new(self.config.clone().set("group.id", format!("{}.audit", self.topic)), &self.dead_topic()).unwrap()
    }

    async fn publish(&self, messages: &[Message]) {
        self.publish_to(&self.topic, messages).await;
    }

    async fn reject_dead_letters(&self, reject: bool) {
        self.configure(&self.dead_topic(), "max.message.bytes", if reject { "1" } else { "2000000" }).await;
    }

    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport {
        self.member().redrive_with(redrive).await.unwrap()
    }

    async fn backlog(&self) -> usize {
        backlog(&self.config, &self.topic).await
    }
}

impl Remote for Apache {
    fn address(&self) -> [String; 2] {
        [SERVER.bootstrap_servers(), self.topic.clone()]
    }

    async fn attach(server: &str, queue: &str) -> impl Source {
        let mut broker = Self::named(server, queue, EAGER).impatient();
        broker.config.set("session.timeout.ms", "6000").set("max.poll.interval.ms", "6000");
        broker.member()
    }
}
