//! Broker errors and crashes.

use std::sync::Arc;
use std::{env, process, thread};

use idem_queue::{History, Kafka, KafkaPublisher, Publisher, Source, json};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Code};
use rdkafka::{ClientContext, TopicPartitionList};

use super::{Mock, PARTITIONS, next, ordered, started, take};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{ms, until};

#[tokio::test]
async fn access_errors_and_a_broker_restart_do_not_stop_a_running_consumer() {
    let broker = Mock::start().await;
    broker.publish(&ordered(["before"])).await;
    let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
    assert_eq!(take(&source).await, "before");
    // librdkafka reports a failed OAuth refresh with the first code.
    let errors = [Code::RD_KAFKA_RESP_ERR__AUTHENTICATION, Code::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED];
    broker.cluster.broker_down(1).unwrap();
    broker.cluster.request_errors(Api::Fetch, &errors);
    broker.cluster.broker_up(1).unwrap();
    broker.publish(&ordered(["after"])).await;
    until(async || take(&source).await == "after").await;
}

#[tokio::test]
async fn access_errors_fail_at_startup() {
    for (api, code) in [
        (Api::Fetch, Code::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED),
        (Api::FindCoordinator, Code::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED),
    ] {
        let broker = Mock::start().await;
        broker.cluster.request_errors(api, &[code; 5]);
        let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
        until(async || source.receive(1).await.is_err_and(|error| error.to_string().contains("Authorization"))).await;
    }
}

#[tokio::test]
async fn a_message_never_overtakes_a_failed_one_with_the_same_key() {
    for (idempotence, code) in
        [("true", Code::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE), ("false", Code::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS)]
    {
        let broker = Mock::start().await;
        let mut config = broker.config.clone();
        config.set("batch.num.messages", "1").set("enable.idempotence", idempotence);
        let publisher = KafkaPublisher::new(config.create().unwrap());
        broker.cluster.request_errors(Api::Produce, &[code]);
        until(async || publisher.publish("q", &ordered(["a", "b", "c"])).await.is_ok()).await;
        let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
        assert_eq!([take(&source).await, take(&source).await, take(&source).await], ["a", "b", "c"], "{code:?}");
    }
}

#[tokio::test]
async fn only_the_record_that_kills_the_process_accumulates_crashes() {
    const SERVERS: &str = "IDEM_QUEUE_KAFKA";
    const CRASHED: i32 = 9;
    let mut broker = Mock::start().await;
    if let Ok(servers) = env::var(SERVERS) {
        broker.config.set("bootstrap.servers", servers).set("auto.commit.interval.ms", "600000");
        let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
        loop {
            let delivery = next(&source).await;
            match (delivery.message.payload == "poison", delivery.crashes) {
                (true, 2) => return,
                (true, _) => process::exit(CRASHED),
                (false, crashes) => assert_eq!(crashes, 0),
            }
            source.ack(&delivery).await.unwrap();
        }
    }
    broker.publish(&ordered(["a", "b", "c", "d", "e", "f", "poison"])).await;
    let mut worker = process::Command::new(env::current_exe().unwrap());
    worker.args(["--exact", thread::current().name().unwrap()]).env(SERVERS, broker.cluster.bootstrap_servers());
    let last = (0..6).map(|_| worker.output().unwrap()).find(|output| output.status.code() != Some(CRASHED));
    assert!(last.as_ref().is_some_and(|output| output.status.success()), "{last:?}");
}

#[tokio::test]
async fn a_retry_stores_the_history_and_giving_up_a_partition_is_no_crash() {
    let broker = Mock::start().await;
    broker.publish(&ordered(["a"])).await;
    let history = History::parse("1:2:3").unwrap();
    let mut source = started(Kafka::new(&broker.config, "q").unwrap()).await;
    let mut delivery = next(&source).await;
    delivery.history = history;
    source.retry(&delivery, ms(0)).await.unwrap();
    next(&source).await;
    source.close().await.unwrap();
    let delivery = next(&started(Kafka::new(&broker.config, "q").unwrap()).await).await;
    assert_eq!((delivery.crashes, delivery.history), (0, history));
}

#[tokio::test]
async fn the_history_of_a_later_record_is_committed_at_once_and_outlasts_its_consumer() {
    let mut broker = Mock::start().await;
    broker.config.set("auto.commit.interval.ms", "600000");
    broker.publish(&ordered(["a", "b"])).await;
    let history = History::parse("1:2:3").unwrap();
    let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
    source.ack(&next(&source).await).await.unwrap();
    let mut delivery = next(&source).await;
    delivery.history = history;
    source.retry(&delivery, ms(60_000)).await.unwrap();

    // This is what the next owner would find if the process were killed now.
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_range("q", 0, PARTITIONS - 1);
    let observer: BaseConsumer = broker.config.create().unwrap();
    let committed = observer.committed_offsets(partitions, ms(30_000)).unwrap();
    assert!(committed.elements().iter().any(|at| at.offset().to_raw() == Some(1) && at.metadata() == "idem 0 1:2:3"));

    drop(source);
    let delivery = next(&started(Kafka::new(&broker.config, "q").unwrap()).await).await;
    assert_eq!((delivery.crashes, delivery.history), (0, history));
}

#[tokio::test]
async fn a_record_whose_checkpoint_cannot_be_read_may_be_a_redelivery() {
    let broker = Mock::start().await;
    broker.publish(&ordered(["a"])).await;
    let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
    let first = next(&source).await;
    assert!(!first.may_be_redelivery);
    source.ack(&first).await.unwrap();

    broker.cluster.request_errors(Api::OffsetFetch, &[Code::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 100]);
    broker.publish(&numbers(40)).await;
    let mut suspects = 0;
    for _ in 0..40 {
        let delivery = next(&source).await;
        suspects += i32::from(delivery.may_be_redelivery);
        source.ack(&delivery).await.unwrap();
    }
    // These are the first records of the other partitions.
    assert_eq!(suspects, PARTITIONS - 1);
}

#[tokio::test]
async fn a_publisher_replaces_a_producer_that_has_failed() {
    let broker = Mock::start().await;
    let publisher = KafkaPublisher::connect(&broker.config).unwrap();
    broker.cluster.request_errors(Api::Produce, &[Code::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER]);
    assert!(publisher.publish("q", &ordered(["a"])).await.is_err());
    assert!(!publisher.is_closed());
    until(async || publisher.publish("q", &ordered(["a"])).await.is_ok()).await;
    assert_eq!(broker.backlog().await, 1);
}

#[tokio::test]
async fn an_unreachable_cluster_does_not_keep_the_runtime_from_shutting_down() {
    let application = thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let broker = Mock::start().await;
            broker.publish(&ordered(["a", "b"])).await;
            let source = started(Kafka::new(&broker.config, "q").unwrap()).await;
            assert_eq!([take(&source).await, take(&source).await], ["a", "b"]);
        });
    });
    until(async || application.is_finished()).await;
    application.join().unwrap();
}

#[tokio::test]
async fn a_consumer_that_stops_at_once_leaves_no_client_running() {
    struct Shared(#[expect(dead_code, reason = "the test counts its owners")] Arc<()>);
    impl ClientContext for Shared {}

    let broker = Mock::start().await;
    let ledger = Ledger::new();
    let owners = Arc::new(());
    // The check of the dead-letter topic is then still waiting when the consumer stops.
    broker.cluster.broker_round_trip_time(1, ms(200)).unwrap();
    let source = Kafka::with_context(&broker.config, "q", Shared(Arc::clone(&owners))).unwrap();
    consumer(source).run(json(|n| ledger.book(n)), tokio::time::sleep(ms(100))).await.unwrap();
    assert_eq!(Arc::strong_count(&owners), 1);
}

#[tokio::test]
async fn a_group_that_cannot_be_left_does_not_fail_a_shutdown() {
    let mut broker = Mock::start().await;
    let ledger = Ledger::new();
    broker.config.set("session.timeout.ms", "45000").set("max.poll.interval.ms", "45000");
    broker.config.set("auto.commit.interval.ms", "600000");
    broker.publish(&ordered(["0", "1"])).await;
    let stop = async {
        ledger.handled(2).await;
        broker.cluster.broker_round_trip_time(1, ms(30_000)).unwrap();
    };
    consumer(broker.source().await).run(json(|n| ledger.book(n)), stop).await.unwrap();
    assert_eq!(ledger.calls.get(), 2);
}
