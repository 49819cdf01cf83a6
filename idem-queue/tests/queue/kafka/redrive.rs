//! Redrives on topics that several groups share.

use idem_queue::{Kafka, KafkaPublisher, Publisher, Reason, Redrive, Source};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use super::{Mock, PARTITIONS, next, ordered, started, take};
use crate::suite::{Broker, everything};

fn member(broker: &Mock, group: &str, topic: &str) -> Kafka {
    Kafka::new(broker.config.clone().set("group.id", group), topic).unwrap()
}

async fn send(broker: &Mock, topic: &str, payload: &'static str) {
    KafkaPublisher::new(broker.config.create().unwrap()).publish(topic, &ordered([payload])).await.unwrap();
}

async fn redrive(source: &Kafka) -> usize {
    source.redrive_with(everything().assume_not_compacted(true)).await.unwrap().total_selected()
}

async fn reject(source: &Kafka) {
    let delivery = next(source).await;
    source.dead_letter(&delivery, &Reason::unparsable("")).await.unwrap();
    source.ack(&delivery).await.unwrap();
}

#[tokio::test]
async fn groups_that_share_a_dead_letter_topic_redrive_only_their_own() {
    let broker = Mock::start().await;
    broker.publish(&ordered(["a", "b"])).await;
    let mail = started(member(&broker, "mail", "q")).await;
    let billing = started(member(&broker, "billing", "q")).await;
    let audit = started(member(&broker, "audit", "q.dead")).await;
    reject(&mail).await;
    assert_eq!([take(&mail).await, take(&billing).await], ["b", "a"]);
    reject(&billing).await;
    assert_eq!([redrive(&mail).await, redrive(&billing).await], [1, 1]);
    assert_eq!([take(&mail).await, take(&billing).await], ["a", "b"]);

    let dead = next(&audit).await.message;
    assert_eq!(dead.header("idem-dead-group"), Some(&b"mail"[..]));
    assert!(matches!(dead.header("idem-dead-origin"), Some([b'q', b'/', _, b'/', b'0'])));
}

#[tokio::test]
async fn a_dead_letter_without_a_group_reaches_only_the_group_that_redrives_it() {
    let broker = Mock::start().await;
    send(&broker, "q.dead", "old").await;
    let mail = started(member(&broker, "mail", "q")).await;
    let billing = started(member(&broker, "billing", "q")).await;
    assert_eq!(redrive(&mail).await, 1);
    send(&broker, "q", "new").await;
    assert_eq!([take(&mail).await, take(&billing).await], ["old", "new"]);
}

#[tokio::test]
async fn a_dead_letter_from_another_topic_of_the_group_returns_there() {
    let broker = Mock::start().await;
    send(&broker, "refunds", "refund").await;
    let refunds = started(member(&broker, "g", "refunds").dead_letter_topic("q.dead")).await;
    reject(&refunds).await;
    assert_eq!(broker.redrive(9).await, 1);
    assert_eq!(broker.backlog().await, 0);
    assert_eq!(take(&refunds).await, "refund");
}

#[tokio::test]
async fn a_redrive_topic_leaves_the_main_topic_untouched() {
    let broker = Mock::start().await;
    broker.cluster.create_topic("q.mail", 4, 1).unwrap();
    send(&broker, "q.dead", "old").await;
    send(&broker, "q", "new").await;
    let mail = started(member(&broker, "mail", "q").redrive_topic("q.mail")).await;
    reject(&mail).await;
    assert_eq!(redrive(&mail).await, 2);
    assert_eq!([take(&mail).await, take(&mail).await], ["old", "new"]);
    assert_eq!(broker.backlog().await, 1, "another group finds only the original");
    for topic in ["q", "q.dead", "^q"] {
        assert!(member(&broker, "mail", "q").redrive_topic(topic).start(1).await.is_err());
    }
}

#[tokio::test]
async fn a_recipient_that_was_forwarded_from_another_topic_is_ignored() {
    let broker = Mock::start().await;
    broker.publish(&ordered(["a"]).map(|message| message.with_header("idem-dead-redriven-for", "orders/mail"))).await;
    assert_eq!(take(&started(member(&broker, "billing", "q")).await).await, "a");
}

#[tokio::test]
async fn a_redrive_that_has_lost_its_offsets_copies_nothing_again() {
    let broker = Mock::start().await;
    let reasons = ["permanent", "permanent", "mismatch", "permanent", "crashed", "permanent"];
    let dead = reasons.map(|reason| ordered([reason])[0].clone().with_header("idem-dead-reason", reason));
    KafkaPublisher::new(broker.config.create().unwrap()).publish("q.dead", &dead).await.unwrap();
    assert_eq!(broker.redrive(1).await, 1);
    assert_eq!(broker.redrive_with(Redrive::new().reasons(["permanent"])).await.total_selected(), 3);

    // Without offsets, the group starts at the beginning.
    let client: BaseConsumer = broker.config.clone().set("group.id", "g.redrive").create().unwrap();
    let mut beginning = TopicPartitionList::new();
    beginning.add_partition_range("q.dead", 0, PARTITIONS - 1);
    beginning.set_all_offsets(Offset::Offset(0)).unwrap();
    client.commit(&beginning, CommitMode::Sync).unwrap();
    let report = broker.redrive_with(Redrive::new()).await;
    assert_eq!((report.selected, report.skipped), ([("crashed", 1)].into(), [("mismatch", 1)].into()));
    assert_eq!([broker.redrive(9).await, broker.backlog().await], [1, 6]);

    send(&broker, "q.dead", "last").await;
    let audit = started(member(&broker, "audit", "q.dead")).await;
    for payload in reasons.into_iter().chain(["last"]) {
        assert_eq!(take(&audit).await, payload, "markers are not delivered");
    }
}
