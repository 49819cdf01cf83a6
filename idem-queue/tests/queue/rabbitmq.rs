//! The RabbitMQ adapter on a real node.

mod bindings;
mod channels;
mod crashes;
mod faults;
mod foreign;
mod members;
mod messages;
mod pauses;
mod redeliveries;
mod redrive;
mod shutdowns;
mod stalls;

use std::future::{pending, ready};
use std::sync::{Arc, LazyLock};

use futures_util::future::{BoxFuture, join_all};
use idem::idempotent;
use idem_queue::{Message, Publisher, QueueError, RabbitMq, RabbitMqPublisher, Redrive, RedriveReport, Source, json};
use lapin::options::{BasicGetOptions, BasicPublishOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection, ConnectionProperties};
use test_support::RabbitMqServer;
use tokio::sync::{Mutex, OnceCell};

use crate::suite::{Broker, Ledger, consumer, next, numbers, shared_tests};
use crate::{AppError, until};

pub(crate) static SERVER: LazyLock<RabbitMqServer> = LazyLock::new(|| RabbitMqServer::start().unwrap());

pub(crate) struct Rabbit {
    pub(crate) connection: Arc<Connection>,
    pub(crate) queue: String,
    url: String,
    publisher: OnceCell<RabbitMqPublisher>,
}

impl Rabbit {
    pub(crate) async fn connect(url: &str, queue: &str) -> Self {
        let connection = Connection::connect(url, ConnectionProperties::default()).await.unwrap();
        Self { connection: connection.into(), queue: queue.to_owned(), url: url.to_owned(), publisher: OnceCell::new() }
    }

    pub(crate) async fn open(&self, suffix: &str) -> RabbitMq {
        // One test at a time creates its queues. If RabbitMQ takes more than five seconds for a quorum queue, the node
        // can stop returning retries.
        static DECLARING: Mutex<()> = Mutex::const_new(());
        let _turn = DECLARING.lock().await;
        RabbitMq::connect(dial(&self.url), &format!("{}{suffix}", self.queue)).await.unwrap()
    }

    async fn existing(&self) -> RabbitMq {
        RabbitMq::existing(self.connection.clone(), &self.queue).await.unwrap()
    }

    /// Returns a publisher to the default exchange.
    async fn publisher(&self) -> &RabbitMqPublisher {
        self.publisher.get_or_try_init(|| RabbitMqPublisher::connect(dial(&self.url), "")).await.unwrap()
    }

    pub(crate) async fn ready(&self, suffix: &str) -> usize {
        let channel = self.connection.create_channel().await.unwrap();
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        let queue =
            channel.queue_declare(format!("{}{suffix}", self.queue).into(), passive, FieldTable::default()).await;
        queue.unwrap().message_count() as usize
    }

    async fn subscribers(&self) -> u32 {
        let channel = self.connection.create_channel().await.unwrap();
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(self.queue.clone().into(), passive, FieldTable::default()).await.unwrap().consumer_count()
    }

    pub(crate) async fn declare_classic(&self, suffix: &str, arguments: FieldTable) {
        let channel = self.connection.create_channel().await.unwrap();
        let name = format!("{}{suffix}", self.queue);
        channel.queue_declare(name.into(), QueueDeclareOptions::durable(), arguments).await.unwrap();
    }

    /// Replaces the work queue with a quorum queue that has one more setting.
    async fn declare_quorum_with(&self, name: &str, value: AMQPValue) {
        self.delete("").await;
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        arguments.insert("x-dead-letter-exchange".into(), AMQPValue::LongString("".into()));
        let dead = format!("{}.dead", self.queue);
        arguments.insert("x-dead-letter-routing-key".into(), AMQPValue::LongString(dead.into()));
        arguments.insert(name.into(), value);
        let channel = self.connection.create_channel().await.unwrap();
        channel.queue_declare(self.queue.clone().into(), QueueDeclareOptions::durable(), arguments).await.unwrap();
    }

    pub(crate) async fn delete(&self, suffix: &str) {
        let channel = self.connection.create_channel().await.unwrap();
        channel.queue_delete(format!("{}{suffix}", self.queue).into(), QueueDeleteOptions::default()).await.unwrap();
    }
}

pub(crate) fn dial(url: &str) -> impl Fn() -> BoxFuture<'static, lapin::Result<Connection>> + use<> {
    let uri: lapin::uri::AMQPUri = url.parse().unwrap();
    move || Box::pin(Connection::connect_uri(uri.clone(), ConnectionProperties::default()))
}

async fn started(mut source: RabbitMq) -> RabbitMq {
    source.start(16).await.unwrap();
    source
}

impl Broker for Rabbit {
    const SLOW_MILLIS: u64 = 2000;

    async fn start() -> Self {
        let broker = Self::connect(&SERVER.url(), std::thread::current().name().unwrap()).await;
        broker.open("").await;
        broker
    }

    async fn source(&self) -> impl Source {
        self.open("").await
    }

    async fn dead_letter_source(&self) -> impl Source {
        self.open(".dead").await
    }

    async fn publish(&self, messages: &[Message]) {
        self.publisher().await.publish(&self.queue, messages).await.unwrap();
    }

    async fn reject_dead_letters(&self, reject: bool) {
        let dead = format!("{}.dead", self.queue);
        if reject {
            self.delete(".dead").await;
            let mut full = FieldTable::default();
            full.insert("x-max-length".into(), AMQPValue::LongInt(1));
            full.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
            self.declare_classic(".dead", full).await;
            self.publisher().await.publish(&dead, &numbers(1)).await.unwrap();
        } else {
            // Deleting the full queue instead would race with the consumer's next write.
            let channel = self.connection.create_channel().await.unwrap();
            channel.basic_get(dead.into(), BasicGetOptions { no_ack: true }).await.unwrap().unwrap();
        }
    }

    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport {
        self.existing().await.redrive_with(redrive).await.unwrap()
    }

    async fn backlog(&self) -> usize {
        let mut total = 0;
        for suffix in [".retry.4000", ".retry.1000", ".retry.250", ""] {
            total += self.ready(suffix).await;
        }
        total
    }
}

shared_tests!(Rabbit);

#[tokio::test]
async fn only_the_unroutable_publishes_fail_when_many_run_concurrently() {
    let broker = Rabbit::start().await;
    let messages = numbers(1);
    let publisher = broker.publisher().await;
    let destinations = [&broker.queue, "nowhere", &"x".repeat(256)];
    let results = join_all((0..150).map(|n| publisher.publish(destinations[n % 3], &messages))).await;
    assert!(results.iter().enumerate().all(|(n, result)| result.is_ok() == (n % 3 == 0)));
}

#[tokio::test]
async fn a_source_from_existing_refuses_to_consume() {
    let broker = Rabbit::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(1)).await;
    let result = consumer(broker.existing().await).run(json(|n| ledger.book(n)), ledger.handled(1)).await;
    assert!(matches!(result, Err(QueueError::Config(text)) if text.contains("RabbitMq::connect")), "{result:?}");
    assert_eq!(broker.ready("").await, 1);
}

#[tokio::test]
async fn a_restart_loop_does_not_exhaust_the_delivery_limit() {
    #[idempotent(name = "rabbitmq.no_engine", key = n)]
    async fn no_engine(n: u32) -> Result<u32, AppError> {
        Ok(n)
    }

    let broker = Rabbit::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(3)).await;
    for _ in 0..30 {
        let result = tokio::spawn(consumer(broker.open("").await).run(json(no_engine), pending::<()>())).await;
        assert!(matches!(result, Ok(Err(QueueError::Engine(_)))));
    }
    assert_eq!(broker.ready(".dead").await, 0);
    consumer(broker.source().await).run(json(|n| ledger.book(n)), ledger.handled(3)).await.unwrap();
    ledger.assert_booked_once(3, &broker).await;
}

#[tokio::test]
async fn a_dead_letter_keeps_its_properties_and_neither_expires_nor_fans_out() {
    let broker = Rabbit::start().await;
    broker.declare_classic(".audit", FieldTable::default()).await;
    let mut headers = FieldTable::default();
    headers.insert("version".into(), AMQPValue::LongInt(7));
    let audit = AMQPValue::LongString(format!("{}.audit", broker.queue).into());
    headers.insert("CC".into(), AMQPValue::FieldArray(vec![audit].into()));
    let sent =
        BasicProperties::default().with_headers(headers).with_expiration("600000".into()).with_type("order".into());
    let channel = broker.connection.create_channel().await.unwrap();
    channel
        .basic_publish("".into(), broker.queue.clone().into(), BasicPublishOptions::default(), b"1", sent)
        .await
        .unwrap();
    let dead = until(async || broker.ready(".dead").await == 1);
    consumer(broker.source().await).run(|_: Message| ready(Err::<(), _>(AppError::Failed)), dead).await.unwrap();

    let dead = channel.basic_get(format!("{}.dead", broker.queue).into(), BasicGetOptions::default()).await;
    let properties = dead.unwrap().unwrap().delivery.properties;
    assert_eq!((properties.kind(), properties.expiration()), (&Some("order".into()), &None));
    assert_eq!(properties.headers().as_ref().unwrap().inner()["version"], AMQPValue::LongInt(7));
    assert_eq!(broker.ready(".audit").await, 1);
}

#[tokio::test]
async fn a_deleted_queue_stops_the_consumer_with_an_error() {
    let broker = Rabbit::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(1)).await;
    let never = async {
        ledger.handled(1).await;
        broker.delete("").await;
        until(async || false).await;
    };
    let result = consumer(broker.source().await).run(json(|n| ledger.book(n)), never).await;
    assert!(matches!(result, Err(QueueError::Client(_))));
}
