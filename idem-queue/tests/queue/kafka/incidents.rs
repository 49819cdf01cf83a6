//! Topic and client settings under which a consumer or a redrive could lose, repeat or block records.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use idem_queue::{Handler, Kafka, Message, Reason, Redrive, Source, json};
use rdkafka::admin::AdminOptions;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use test_support::Permission;

use super::access::log_in;
use super::apache::{Apache, EAGER, PROTOCOLS, SERVER};
use super::{PARTITIONS, noise, ordered, started, take};
use crate::log::Log;
use crate::suite::{Broker, next};
use crate::{AppError, ms, until};

const HOUR: Duration = Duration::from_hours(1);

async fn produce(broker: &Apache, record: FutureRecord<'_, str, [u8]>) {
    broker.config.create::<FutureProducer>().unwrap().send(record.key("same"), ms(0)).await.unwrap();
}

fn ago(age: Duration) -> i64 {
    UNIX_EPOCH.elapsed().unwrap().saturating_sub(age).as_millis().try_into().unwrap()
}

async fn reject(source: &Kafka) -> Message {
    let delivery = next(source).await;
    source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    delivery.message
}

#[tokio::test]
async fn a_redrive_to_a_compacted_topic_is_refused_until_there_is_a_redrive_topic() {
    let broker = Apache::without_topics(EAGER);
    let topic = &*broker.topic;
    let dead = broker.dead_topic();
    let own = format!("{}.own", broker.topic);
    for (name, policy) in [(topic, "compact"), (&dead, "delete"), (&own, "delete")] {
        SERVER.create_topic(name, PARTITIONS, &[("cleanup.policy", policy)]).unwrap();
    }
    broker.publish(&ordered(["1"])).await;
    produce(&broker, FutureRecord::to(topic)).await;
    broker.publish(&ordered(["2"])).await;
    let mut before = started(Kafka::new(broker.config.clone().set("group.id", &own), topic).unwrap()).await;
    reject(&before).await;
    reject(&before).await;
    before.close().await.unwrap();

    let member = |config: &rdkafka::ClientConfig| Kafka::new(config.clone().set("group.id", &own), topic).unwrap();
    let error = member(&broker.config).redrive_with(Redrive::new()).await.unwrap_err().to_string();
    assert!(error.contains("is compacted") && error.contains("redrive_topic"), "{error}");
    // This user cannot read the topic's settings, but the tombstone shows what is at stake.
    let group = format!("{own}.redrive");
    let permissions =
        [Permission::Read(&dead), Permission::Write(&dead), Permission::Group(&group), Permission::Write(topic)];
    SERVER.allow(&permissions).unwrap();
    let limited = log_in(Apache::named("", topic, EAGER), &SERVER, "secret");
    let error =
        member(&limited.config).redrive_with(Redrive::new().assume_not_compacted(true)).await.unwrap_err().to_string();
    assert!(error.contains("DescribeConfigs") && error.contains("tombstone"), "{error}");

    let redriven = member(&broker.config).redrive_topic(&own).redrive_with(Redrive::new()).await;
    assert_eq!(redriven.unwrap().total_selected(), 2);
    assert_eq!(broker.backlog().await, 3, "the topic has only the originals");
}

#[tokio::test]
async fn json_passes_a_tombstone_only_to_a_handler_of_an_option() {
    let broker = Apache::with(EAGER);
    produce(&broker, FutureRecord::to(&broker.topic)).await;
    broker.publish(&ordered([""])).await;
    let source = started(broker.member()).await;
    let tombstone = reject(&source).await;
    let empty = reject(&source).await;
    let mut optional = json(|value: Option<u32>| ready(Ok::<_, AppError>(value)));
    assert_eq!(optional.handle(&tombstone).unwrap().await.unwrap(), None);
    assert!(optional.handle(&empty).is_err());
    assert!(json(|value: serde_json::Value| ready(Ok::<_, AppError>(value))).handle(&tombstone).is_err());
}

#[tokio::test]
async fn a_deleted_group_that_starts_at_old_records_is_logged() {
    let broker = Apache::with(EAGER).impatient();
    let log = Log::capture();
    let old = || FutureRecord::to(&broker.topic).payload(&b"old"[..]).timestamp(ago(25 * HOUR));
    let consume = async |broker: &Apache| {
        let mut source = started(broker.member()).await;
        take(&source).await;
        source.close().await.unwrap();
        log.text().matches("starts at old records").count()
    };
    let recent = Apache::with(EAGER);
    produce(&recent, FutureRecord::to(&recent.topic).timestamp(ago(23 * HOUR))).await;
    assert_eq!(consume(&recent).await, 0);

    produce(&broker, old()).await;
    produce(&broker, old()).await;
    assert_eq!([consume(&broker).await, consume(&broker).await], [1, 1], "a group with an offset is not reported");
    let admin = broker.admin();
    let options = AdminOptions::new();
    until(async || admin.delete_groups(&[&broker.topic], &options).await.unwrap()[0].is_ok()).await;
    assert_eq!(consume(&broker).await, 2);
}

#[tokio::test]
async fn a_record_that_fits_only_when_compressed_is_dead_lettered_and_redriven() {
    let mut payloads = vec![("lz4", vec![b'x'; 1_500_000])];
    // Whether librdkafka has gzip depends on the packages in the build.
    if Kafka::new(Apache::without_topics(EAGER).config.set("compression.codec", "gzip"), "q").is_ok() {
        payloads.push(("gzip", noise(1_500_000, 0xf)));
    }
    for (codec, payload) in payloads {
        let broker = Apache::with(EAGER);
        let mut producer = Apache::named(&SERVER.bootstrap_servers(), "", ("compression.codec", codec));
        producer.config.set("message.max.bytes", "2000000");
        produce(&producer, FutureRecord::to(&broker.topic).payload(&payload[..])).await;
        let source = started(broker.member()).await;
        reject(&source).await;
        assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 1);
        assert!(next(&source).await.message.payload == payload, "{codec}");
    }
}

#[tokio::test]
async fn copies_in_a_new_redrive_topic_reach_a_group_that_starts_at_the_latest_offset() {
    let run = async |protocol| {
        let mut broker = Apache::with(protocol).impatient();
        broker.config.set("auto.offset.reset", "latest");
        let own = format!("{}.own", broker.topic);
        SERVER.create_topic(&own, 1, &[]).unwrap();
        broker.publish_to(&broker.dead_topic(), &ordered(["a", "b"])).await;
        let member = || broker.member().redrive_topic(&own);
        member().redrive_with(Redrive::new().reasons(["other"])).await.unwrap();
        for expected in ["a", "b"] {
            let mut source = started(member()).await;
            assert_eq!(take(&source).await, expected);
            source.close().await.unwrap();
        }
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
async fn a_dead_letter_of_an_earlier_release_keeps_its_age_from_then_on() {
    let broker = Apache::with(EAGER);
    let headers = OwnedHeaders::new().insert(Header { key: "idem-dead-reason", value: Some("permanent") });
    produce(&broker, FutureRecord::to(&broker.dead_topic()).headers(headers).timestamp(ago(9 * HOUR))).await;
    assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 1);
    assert_eq!(reject(&started(broker.member()).await).await.headers, []);
    assert_eq!(broker.redrive_with(Redrive::new().newer_than(8 * HOUR)).await.too_old, [("unparsable", 1)].into());
}

#[tokio::test]
async fn batches_keep_the_order_of_each_key_and_fit_a_topic_with_a_small_size_limit() {
    let broker = Apache::without_topics(EAGER);
    SERVER.create_topic(&broker.topic, PARTITIONS, &[("max.message.bytes", "600")]).unwrap();
    SERVER.create_topic(&broker.dead_topic(), 1, &[]).unwrap();
    let letter = |n: u32| {
        let reason = if n % 10 == 3 { "crashed" } else { "permanent" };
        Message::new(n.to_string()).with_key((n % 37).to_string()).with_header("idem-dead-reason", reason)
    };
    broker.publish_to(&broker.dead_topic(), &(0..300).map(letter).collect::<Vec<_>>()).await;
    let permanent = Redrive::new().reasons(["permanent"]);
    assert_eq!(broker.redrive_with(permanent.clone().limit(200)).await.total_selected(), 200);
    assert_eq!(broker.redrive_with(permanent.clone()).await.total_selected(), 70);
    let rest = broker.redrive_with(permanent).await;
    assert_eq!((rest.total_selected(), rest.skipped, broker.backlog().await), (0, [("crashed", 30)].into(), 270));

    let source = started(broker.member()).await;
    let mut latest = BTreeMap::new();
    for _ in 0..270 {
        let n: u32 = take(&source).await.parse().unwrap();
        assert!(latest.insert(n % 37, n) < Some(n));
    }
}

#[tokio::test]
async fn a_forwarded_tombstone_stays_one_unless_it_is_given_a_payload() {
    let broker = Apache::with(EAGER);
    produce(&broker, FutureRecord::to(&broker.topic)).await;
    let source = started(broker.member()).await;
    let tombstone = reject(&source).await;
    let mut filled = tombstone.clone();
    filled.payload = "7".into();
    broker.publish(&[tombstone, filled]).await;
    let mut optional = json(|value: Option<u32>| ready(Ok::<_, AppError>(value)));
    for expected in [None, Some(7)] {
        assert_eq!(optional.handle(&reject(&source).await).unwrap().await.unwrap(), expected);
    }
}
