//! Wrong credentials, missing permissions and missing topics.

use futures_util::future::join_all;
use idem_queue::{Kafka, QueueError, Reason, Redrive, Source};
use rdkafka::admin::AdminOptions;
use test_support::{KafkaServer, Permission};
use tokio::time::sleep;

use super::apache::{Apache, CONSUMER, EAGER, PROTOCOLS, SERVER};
use super::{PARTITIONS, ordered, started, take};
use crate::log::Log;
use crate::suite::{Broker, next};
use crate::{ms, until};

impl Log {
    pub(super) async fn shows(&self, broker: &Apache, error: &str) {
        let queue = format!("{:?}", broker.topic);
        until(async || self.text().lines().any(|line| line.contains(&queue) && line.contains(error))).await;
    }
}

pub(crate) fn log_in(mut broker: Apache, server: &KafkaServer, password: &str) -> Apache {
    broker
        .config
        .set("bootstrap.servers", server.sasl_servers())
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "idem")
        .set("sasl.password", password);
    broker
}

pub(super) async fn failure(source: &Kafka) -> QueueError {
    let mut found = None;
    until(async || {
        found = source.receive(1).await.err();
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[tokio::test]
async fn a_wrong_password_fails_at_startup_and_is_not_shown() {
    for protocol in [EAGER, CONSUMER] {
        let broker = log_in(Apache::without_topics(protocol), &SERVER, "hunter2");
        let error = format!("{:?}", failure(&started(broker.member()).await).await);
        assert!(error.contains("Authentication") && !error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_password_that_stops_working_is_logged_and_retried() {
    let mut server = KafkaServer::start().unwrap();
    let log = Log::capture();
    let mut groups = Vec::new();
    for (topic, protocol) in ["eager", "cooperative", "consumer"].into_iter().zip(PROTOCOLS) {
        server.create_topic(topic, 1, &[]).unwrap();
        let broker = log_in(Apache::named("", topic, protocol), &server, "secret");
        broker.publish(&ordered(["before"])).await;
        let busy = started(broker.member()).await;
        assert_eq!(take(&busy).await, "before");
        // This member has no partition, so only time ends its startup.
        let standby = started(broker.member()).await;
        groups.push((broker, [busy, standby]));
    }
    // Startup ends ten seconds after joining, which a member does not show.
    sleep(ms(30_000)).await;
    server.set_sasl_password("rotated");
    server.restart().unwrap();
    for (broker, _) in &groups {
        log.shows(broker, "Authentication").await;
    }
    // Every member tries to connect within ten seconds.
    sleep(ms(10_000)).await;
    server.set_sasl_password("secret");
    server.restart().unwrap();
    for (broker, members) in &groups {
        broker.publish(&ordered(["after"])).await;
        until(async || {
            let mut has_arrived = false;
            for member in members {
                for delivery in member.receive(1).await.expect(&broker.topic) {
                    has_arrived |= delivery.message.payload == "after";
                    member.ack(&delivery).await.unwrap();
                }
            }
            has_arrived
        })
        .await;
    }
    assert!(!log.text().contains("secret"));
}

#[tokio::test]
async fn a_missing_topic_fails_at_startup_with_the_classic_protocol() {
    let error = failure(&started(Apache::without_topics(EAGER).member()).await).await;
    assert!(error.to_string().contains("UnknownTopic"), "{error}");
}

#[tokio::test]
async fn a_missing_topic_is_logged_and_awaited_with_the_consumer_protocol() {
    let broker = Apache::without_topics(CONSUMER);
    let log = Log::capture();
    let source = started(broker.member()).await;
    log.shows(&broker, "UnknownTopic").await;
    // This would fail if the check had created the topic.
    SERVER.create_topic(&broker.topic, PARTITIONS, &[]).unwrap();
    broker.publish(&ordered(["a"])).await;
    assert_eq!(take(&source).await, "a");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_deleted_topic_is_logged_and_awaited() {
    let log = Log::capture();
    let run = async |protocol| {
        let broker = Apache::with(protocol);
        broker.publish(&ordered(["a", "b"])).await;
        let source = started(broker.member()).await;
        assert_eq!([take(&source).await, take(&source).await], ["a", "b"]);
        broker.admin().delete_topics(&[&broker.topic], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
        log.shows(&broker, "UnknownTopic").await;
        SERVER.create_topic(&broker.topic, PARTITIONS, &[]).unwrap();
        broker.publish(&ordered(["c", "d", "e"])).await;
        // With the classic protocol, librdkafka keeps its position in the old topic, and so skips two records.
        until(async || take(&source).await == "e").await;
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
async fn a_dead_letter_topic_that_is_missing_or_forbidden_is_named_at_startup() {
    let log = Log::capture();
    let missing = Apache::without_topics(EAGER);
    SERVER.create_topic(&missing.topic, 1, &[]).unwrap();
    let forbidden = Apache::with(EAGER);
    forbidden.publish(&ordered(["a"])).await;
    SERVER.allow(&[Permission::Read(&forbidden.topic), Permission::Group(&forbidden.topic)]).unwrap();
    let forbidden = log_in(forbidden, &SERVER, "secret");
    let mut sources = Vec::new();
    for (broker, problem) in [(&missing, "UnknownTopic"), (&forbidden, "TopicAuthorization")] {
        sources.push(started(broker.member()).await);
        until(async || log.text().lines().any(|line| line.contains(&broker.dead_topic()) && line.contains(problem)))
            .await;
    }
    let error = sources[1].dead_letter(&next(&sources[1]).await, &Reason::unparsable("")).await.unwrap_err();
    assert!(error.to_string().contains(&forbidden.dead_topic()), "{error}");
    // This would fail if the check had created the topic.
    SERVER.create_topic(&missing.dead_topic(), 1, &[]).unwrap();
}

#[tokio::test]
async fn a_redrive_with_a_wrong_password_names_its_topic_but_not_the_password() {
    let broker = log_in(Apache::with(EAGER), &SERVER, "hunter2");
    let error = broker.member().redrive_with(Redrive::new()).await.unwrap_err().to_string();
    assert!(error.contains("Authentication") && error.contains(&broker.dead_topic()), "{error}");
    assert!(!error.contains("hunter2"), "{error}");
}

/// Each case lacks a single permission, because the refusals of a topic and a group can arrive in either order.
#[tokio::test]
async fn a_redrive_names_each_missing_permission_and_needs_only_the_documented_ones() {
    for case in 0..4 {
        let broker = Apache::with(EAGER);
        let topic = &broker.topic;
        let dead = broker.dead_topic();
        let group = format!("{topic}.redrive");
        let letters = ordered(["a", "b", "c"]).map(|letter| letter.with_header("idem-dead-reason", "permanent"));
        broker.publish_to(&dead, &letters).await;
        // Without the last permission, the first copy is written without its marker, and is therefore repeated.
        let mut documented = vec![
            (Permission::Read(&dead), &dead, 3),
            (Permission::Group(&group), &group, 3),
            (Permission::Write(topic), topic, 3),
            (Permission::Write(&dead), &dead, 4),
        ];
        let (missing, name, copies) = documented.remove(case);
        let mut granted: Vec<_> = documented.iter().map(|(permission, ..)| *permission).collect();
        granted.push(Permission::DescribeConfigs(topic));
        SERVER.allow(&granted).unwrap();
        let user = log_in(Apache::named("", topic, EAGER), &SERVER, "secret");

        let error = user.member().redrive_with(Redrive::new()).await.unwrap_err().to_string();
        assert!(error.contains("Authorization") && error.contains(&format!("{name:?}")), "{missing:?}: {error}");

        SERVER.allow(&[missing]).unwrap();
        assert_eq!(user.member().redrive_with(Redrive::new()).await.unwrap().total_selected(), 3, "{missing:?}");
        assert_eq!(broker.backlog().await, copies, "{missing:?}");
    }
}
