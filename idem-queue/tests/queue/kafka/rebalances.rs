//! Each rebalance protocol, with the client's default settings.

use std::cell::Cell;
use std::fs;
use std::future::pending;

use futures_util::future::join_all;
use idem_queue::{Delivery, History, Kafka, Source, json};
use rdkafka::consumer::{BaseConsumer, Consumer};
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::apache::{Apache, CONSUMER, PROTOCOLS, SERVER};
use super::{PARTITIONS, started};
use crate::suite::{Broker, Ledger, consumer, next, numbers};
use crate::worker::Worker;
use crate::{ms, until};

/// Receives the first unsettled record of every partition.
async fn heads(source: &Kafka) -> Vec<Delivery<<Kafka as Source>::Receipt>> {
    let mut deliveries = Vec::new();
    for _ in 0..PARTITIONS {
        deliveries.push(next(source).await);
    }
    deliveries
}

#[tokio::test]
async fn a_revoke_and_a_close_commit_the_settled_records() {
    let run = async |protocol| {
        let mut broker = Apache::with(protocol);
        broker.config.set("auto.commit.interval.ms", "600000");
        broker.publish(&numbers(40)).await;
        let mut first = started(broker.member()).await;
        let mut settled = Vec::new();
        // Each record of a first round is committed as a checkpoint, and those of the second are only stored.
        for _ in 0..2 {
            for delivery in heads(&first).await {
                first.ack(&delivery).await.unwrap();
                settled.push(delivery.message.id);
            }
        }
        let second = started(broker.member()).await;
        for count in settled.len()..40 {
            let delivery = next(&second).await;
            assert!(!settled.contains(&delivery.message.id), "{protocol:?} redelivered a record");
            second.ack(&delivery).await.unwrap();
            if count == 8 {
                first.close().await.unwrap();
            }
        }
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
async fn the_next_owner_receives_the_history_and_no_crash() {
    let run = async |protocol| {
        let broker = Apache::with(protocol);
        let history = History::parse("1:2:3").unwrap();
        broker.publish(&numbers(40)).await;
        let mut first = started(broker.member()).await;
        for mut delivery in heads(&first).await {
            delivery.history = history;
            first.retry(&delivery, ms(0)).await.unwrap();
        }
        heads(&first).await;
        let second = started(broker.member()).await;
        for count in 0..PARTITIONS {
            let delivery = next(&second).await;
            assert_eq!((delivery.crashes, delivery.history), (0, history), "{protocol:?}");
            if count == 0 {
                first.close().await.unwrap();
            }
        }
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rolling_restart_under_load_loses_nothing_and_stops_each_member_cleanly() {
    const RECORDS: u32 = 8000;
    let run = async |protocol| {
        let broker = &Apache::with(protocol);
        let ledger = &Ledger::new();
        let generation = &Cell::new(0);
        broker.publish(&numbers(RECORDS)).await;
        let reach = async |target| {
            for step in 1..=target {
                until(async || generation.get() >= step).await;
            }
        };
        // Member `n` starts when its predecessor is working, and stops when two successors are.
        let member = async |n| {
            reach(n).await;
            let handler = json(|record| async move {
                generation.update(|latest| latest.max(n + 1));
                sleep(ms(if generation.get() < 6 { 200 } else { 0 })).await;
                ledger.book(record).await
            });
            let stop = async {
                reach(6.min(n + 3)).await;
                if n >= 4 {
                    // A busy machine needs longer for all records than one wait lasts.
                    for count in (1000..=RECORDS).step_by(1000) {
                        ledger.handled(count as usize).await;
                    }
                }
            };
            let result = consumer(broker.member()).run(handler, stop).await;
            assert!(result.is_ok(), "{protocol:?}: {result:?}");
        };
        join_all((0..6).map(member)).await;
        println!("{protocol:?} redelivered {} records", ledger.calls.get() - RECORDS);
        ledger.assert_booked_once(RECORDS, broker).await;
    };
    join_all(PROTOCOLS.map(run)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_killed_member_delays_no_shutdown_and_its_crashes_reach_the_next_owner() {
    if let Some([servers, topic, index, ready]) = Worker::arguments() {
        let source =
            started(Apache::named(&servers, &topic, PROTOCOLS[index.parse::<usize>().unwrap()]).member()).await;
        heads(&source).await;
        fs::write(ready, "ready").unwrap();
        return pending().await;
    }
    let run = async |index: usize| {
        let broker = Apache::with(PROTOCOLS[index]);
        let ready = NamedTempFile::new().unwrap();
        broker.publish(&numbers(40)).await;
        let servers = SERVER.bootstrap_servers();
        let worker = Worker::spawn(&[&servers, &broker.topic, &index.to_string(), ready.path().to_str().unwrap()]);
        until(async || !fs::read(&ready).unwrap().is_empty()).await;
        drop(worker);

        // A classic group holds this member's join request until the killed member's session expires.
        let client: BaseConsumer = broker.config.create().unwrap();
        let ledger = Ledger::new();
        let has_joined = until(async || {
            PROTOCOLS[index] == CONSUMER
                || client.fetch_group_list(Some(&broker.topic), ms(30_000)).unwrap().groups()[0].members().len() == 2
        });
        consumer(broker.member()).run(json(|n| ledger.book(n)), has_joined).await.unwrap();

        let crashes: Vec<_> = heads(&started(broker.member()).await).await.iter().map(|head| head.crashes).collect();
        assert_eq!(crashes, [1; 4], "{:?}", PROTOCOLS[index]);
    };
    join_all([0, 1, 2].map(run)).await;
}
