//! A failing record that holds up its partition.

use std::cell::Cell;
use std::fs;
use std::future::ready;

use idem_queue::{Kafka, KafkaPublisher, Message, Publisher};
use metrics_exporter_prometheus::PrometheusBuilder;
use tempfile::NamedTempFile;

use super::Mock;
use crate::suite::{Broker, consumer};
use crate::{AppError, until};

#[tokio::test]
async fn a_record_that_blocks_its_partition_is_logged_and_counts_as_a_stuck_handler() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let log = NamedTempFile::new().unwrap();
    let _metrics = metrics::set_default_local_recorder(&recorder);
    // With a single subscriber, tracing disables an event for good if another test's thread reaches it first.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _log = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish());
    let oldest = || -> f64 {
        let text = recorder.handle().render();
        let line = text.lines().find(|line| line.starts_with(idem::metrics::QUEUE_OLDEST_HANDLER_SECONDS));
        line.unwrap().rsplit_once(' ').unwrap().1.parse().unwrap()
    };
    let broker = Mock::start().await;
    // Consumers of the same topic share the gauge, even in other tests.
    broker.cluster.create_topic("blocked", 1, 1).unwrap();
    KafkaPublisher::connect(&broker.config).unwrap().publish("blocked", &[Message::new("")]).await.unwrap();
    let is_fixed = &Cell::new(false);
    let handler = |_: Message| ready(if is_fixed.get() { Ok(()) } else { Err(AppError::Unavailable) });
    let scenario = async {
        until(async || fs::read_to_string(log.path()).unwrap().contains("blocks its Kafka partition")).await;
        until(async || oldest() >= 10.0).await;
        is_fixed.set(true);
        until(async || oldest() < 1.0).await;
    };
    consumer(Kafka::new(&broker.config, "blocked").unwrap()).run(handler, scenario).await.unwrap();
}
