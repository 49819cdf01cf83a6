//! Compacted topics, which keep only the newest record of each key.

use std::future::ready;

use idem_queue::{Message, Reason, Redrive, Source};
use test_support::Permission;

use super::access::{failure, log_in};
use super::apache::{Apache, CONSUMER, EAGER, SERVER};
use super::{PARTITIONS, ordered, started};
use crate::log::Log;
use crate::suite::{Broker, consumer, next};
use crate::{AppError, until};

fn with_policies(broker: Apache, topic: &str, dead_topic: &str) -> Apache {
    SERVER.create_topic(&broker.topic, PARTITIONS, &[("cleanup.policy", topic)]).unwrap();
    SERVER.create_topic(&broker.dead_topic(), PARTITIONS, &[("cleanup.policy", dead_topic)]).unwrap();
    broker
}

#[tokio::test]
async fn a_compacted_dead_letter_topic_stops_the_consumer_before_its_first_dead_letter() {
    for (protocol, policy) in [(EAGER, "compact"), (CONSUMER, "compact,delete")] {
        let broker = with_policies(Apache::without_topics(protocol).impatient(), "delete", policy);
        broker.publish(&ordered(["a", "b"])).await;
        let invalid = |_: Message| ready(Err::<(), _>(AppError::Invalid));
        let dead_lettered = until(async || broker.backlog().await == 0);
        let error = consumer(broker.member()).run(invalid, dead_lettered).await.unwrap_err().to_string();
        assert!(error.contains("is compacted") && error.contains(&broker.dead_topic()), "{error}");
        assert_eq!(broker.backlog().await, 2);
        assert_eq!(broker.redrive_with(Redrive::new().dry_run(true)).await.total_selected(), 0);
    }
}

#[tokio::test]
async fn a_consumer_that_cannot_check_its_dead_letter_topic_runs() {
    let broker = with_policies(Apache::without_topics(EAGER), "delete", "compact");
    let (topic, dead) = (&broker.topic, &broker.dead_topic());
    broker.publish(&ordered(["a"])).await;
    SERVER.allow(&[Permission::Read(topic), Permission::Group(topic), Permission::Write(dead)]).unwrap();
    let source = started(log_in(Apache::named("", topic, EAGER), &SERVER, "secret").member()).await;
    source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap();
    source.receive(1).await.unwrap();
}

#[tokio::test]
async fn a_dead_letter_topic_that_is_created_late_is_checked_too() {
    let log = Log::capture();
    let broker = Apache::without_topics(EAGER);
    SERVER.create_topic(&broker.topic, 1, &[]).unwrap();
    let source = started(broker.member()).await;
    log.shows(&broker, "cannot use the dead-letter topic").await;
    SERVER.create_topic(&broker.dead_topic(), 1, &[("cleanup.policy", "compact")]).unwrap();
    broker.publish(&ordered(["a"])).await;
    let refusal = source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap_err();
    for error in [refusal, failure(&source).await] {
        assert!(error.to_string().contains("is compacted"), "{error}");
    }
}

#[tokio::test]
async fn a_redrive_that_cannot_check_for_compaction_needs_consent() {
    let broker = with_policies(Apache::without_topics(EAGER), "compact", "delete");
    let (topic, dead) = (&broker.topic, &broker.dead_topic());
    broker.publish_to(dead, &ordered(["old"]).map(|letter| letter.with_header("idem-dead-reason", "permanent"))).await;
    let group = &format!("{topic}.redrive");
    SERVER
        .allow(&[Permission::Read(dead), Permission::Write(dead), Permission::Group(group), Permission::Write(topic)])
        .unwrap();
    let limited = log_in(Apache::named("", topic, EAGER), &SERVER, "secret").member();

    let error = limited.redrive_with(Redrive::new()).await.unwrap_err().to_string();
    assert!(error.contains("DescribeConfigs") && error.contains("assume_not_compacted"), "{error}");
    let preview = limited.redrive_with(Redrive::new().dry_run(true)).await.unwrap();
    assert!(preview.warnings.iter().any(|warning| error.contains(warning)), "{preview:?}");
    let consent = Redrive::new().assume_not_compacted(true);
    let error = broker.member().redrive_with(consent.clone()).await.unwrap_err().to_string();
    assert!(error.contains("is compacted"), "{error}");
    assert_eq!(broker.backlog().await, 0);

    assert_eq!(limited.redrive_with(consent).await.unwrap().total_selected(), 1);
}
