//! How the batches that idem writes are compressed. Some clients read only uncompressed and gzip batches.

use futures_util::future::join_all;
use idem_queue::{Kafka, KafkaPublisher, Message, Publisher, Reason, Redrive, Source};

use super::apache::{Apache, EAGER, SERVER};
use super::started;
use crate::suite::{Broker, next};

const SIZE_LIMIT: usize = 10_000;

/// Creates a topic and its dead-letter topic, which both accept batches of up to `SIZE_LIMIT` bytes.
fn limited(partitions: i32) -> Apache {
    let broker = Apache::without_topics(EAGER);
    let limit = SIZE_LIMIT.to_string();
    let settings = [("max.message.bytes", &*limit)];
    SERVER.create_topic(&broker.topic, partitions, &settings).unwrap();
    SERVER.create_topic(&broker.dead_topic(), 1, &settings).unwrap();
    broker
}

/// Returns a message that every codec shrinks. librdkafka would send any other uncompressed.
fn compressible(bytes: usize) -> Message {
    Message::new(vec![b'x'; bytes])
}

async fn dead_letter_and_redrive(broker: &Apache) {
    let source = started(broker.member()).await;
    source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap();
    assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 1);
}

fn codecs(topic: &str) -> Vec<&'static str> {
    SERVER.batch_codecs(topic, 0).unwrap()
}

#[tokio::test]
async fn messages_dead_letters_copies_and_markers_are_uncompressed_by_default() {
    let broker = limited(1);
    let publisher = KafkaPublisher::connect(&broker.config).unwrap();
    publisher.publish(&broker.topic, &[compressible(1000)]).await.unwrap();
    dead_letter_and_redrive(&broker).await;
    assert_eq!(codecs(&broker.topic), ["none", "none"], "the message and its copy");
    assert_eq!(codecs(&broker.dead_topic()), ["none", "none"], "the dead letter and the marker");
}

#[tokio::test]
async fn a_configured_codec_is_used() {
    for setting in ["compression.codec", "compression.type"] {
        let mut broker = limited(1);
        broker.config.set(setting, "snappy");
        broker.publish(&[compressible(1000)]).await;
        dead_letter_and_redrive(&broker).await;
        assert_eq!(codecs(&broker.topic), ["snappy", "snappy"], "{setting}");
        assert_eq!(codecs(&broker.dead_topic())[0], "snappy", "{setting}");
    }
}

#[tokio::test]
async fn an_oversized_record_is_compressed_with_gzip_if_the_build_has_it() {
    let broker = limited(1);
    let has_gzip = Kafka::new(broker.config.clone().set("compression.codec", "gzip"), "q").is_ok();
    let fallback = if has_gzip { "gzip" } else { "lz4" };
    let publisher = KafkaPublisher::connect(broker.config.clone().set("compression.codec", "snappy")).unwrap();
    publisher.publish(&broker.topic, &[compressible(2 * SIZE_LIMIT)]).await.unwrap();
    dead_letter_and_redrive(&broker).await;
    assert_eq!(codecs(&broker.topic), ["snappy", fallback]);
    assert_eq!(codecs(&broker.dead_topic()), [fallback, "none"]);
}

#[tokio::test]
async fn dead_letters_that_are_too_large_only_as_a_batch_stay_uncompressed() {
    let mut broker = limited(2);
    // The default partitioner sends these keys to different partitions.
    let messages = ["a", "d"].map(|key| compressible(SIZE_LIMIT * 2 / 3).with_key(key));
    broker.publish(&messages).await;
    broker.config.set("linger.ms", "200");
    let source = started(broker.member()).await;
    let deliveries = [next(&source).await, next(&source).await];
    let reason = Reason::unparsable("");
    for written in join_all(deliveries.iter().map(|delivery| source.dead_letter(delivery, &reason))).await {
        written.unwrap();
    }
    assert_eq!(codecs(&broker.dead_topic()), ["none", "none"]);
}
