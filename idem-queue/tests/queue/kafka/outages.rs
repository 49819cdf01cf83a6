//! Killed brokers in a cluster of three.

use futures_util::future::{FutureExt as _, join_all, try_join_all};
use idem_queue::{KafkaPublisher, Publisher, Reason, Source, json};
use rdkafka::consumer::{BaseConsumer, Consumer};
use test_support::KafkaServer;
use tokio::task::block_in_place;

use super::apache::{Apache, EAGER, PROTOCOLS};
use super::{ordered, started};
use crate::suite::{Broker, Ledger, consumer, next, numbers, peek};
use crate::{ms, until};

/// Returns the size of the smallest set of in-sync replicas, which is 0 if the cluster does not reply.
fn in_sync(broker: &Apache) -> usize {
    let client: BaseConsumer = broker.config.create().unwrap();
    let Ok(metadata) = block_in_place(|| client.fetch_metadata(None, ms(5000))) else { return 0 };
    let partitions = metadata.topics().iter().flat_map(rdkafka::metadata::MetadataTopic::partitions);
    partitions.map(|partition| partition.isr().len()).min().unwrap_or(0)
}

/// Kills each node in turn, and with it every partition's leader and every group's coordinator.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn killed_leaders_lose_nothing_and_too_few_replicas_confirm_nothing() {
    let mut server = KafkaServer::start_with(3, &["min.insync.replicas=2"]).unwrap();
    let groups = PROTOCOLS.map(|protocol| (Apache::on(&server, protocol), Ledger::new()));
    let messages = numbers(800);
    let publisher = KafkaPublisher::connect(&groups[0].0.config).unwrap();
    let publish = async |round: usize| {
        for (broker, _) in &groups {
            until(async || publisher.publish(&broker.topic, &messages[round * 200..][..200]).await.is_ok()).await;
        }
    };
    let faults = async {
        publish(0).await;
        for node in 0..3 {
            join_all(groups.iter().map(|(_, ledger)| ledger.handled(node * 200 + 100))).await;
            server.kill(node);
            publish(node + 1).await;
            block_in_place(|| server.start_killed()).unwrap();
            until(async || in_sync(&groups[0].0) == 3).await;
        }
        for (broker, ledger) in &groups {
            ledger.handled(800).await;
            ledger.assert_booked_once(800, broker).await;
        }
    }
    .shared();
    let consumers =
        groups.iter().map(|(broker, ledger)| consumer(broker.member()).run(json(|n| ledger.book(n)), faults.clone()));
    try_join_all(consumers).await.unwrap();
    drop(faults);
    too_few_replicas_confirm_nothing(&mut server).await;
}

/// Requires three replicas, since killing two nodes would also stop the controller.
async fn too_few_replicas_confirm_nothing(server: &mut KafkaServer) {
    let broker = Apache::named(&server.bootstrap_servers(), "strict", EAGER);
    server.create_topic("strict", 1, &[]).unwrap();
    server.create_topic("strict.dead", 1, &[("min.insync.replicas", "3")]).unwrap();
    broker.publish(&ordered(["a"])).await;
    server.kill(0);
    until(async || in_sync(&broker) == 2).await;
    let source = started(broker.member()).await;
    let delivery = next(&source).await;
    let reason = Reason::unparsable("");
    let publisher = KafkaPublisher::connect(&broker.config).unwrap();
    let other = ordered(["b"]);
    let results = tokio::join!(source.dead_letter(&delivery, &reason), publisher.publish("strict.dead", &other));
    assert!(matches!(results, (Err(_), Err(_))), "{results:?}");
    block_in_place(|| server.start_killed()).unwrap();
    until(async || source.dead_letter(&delivery, &reason).await.is_ok()).await;
    until(async || publisher.publish("strict.dead", &other).await.is_ok()).await;
    assert_eq!(peek(broker.dead_letter_source().await, 1).await[0].payload, "a");
}
