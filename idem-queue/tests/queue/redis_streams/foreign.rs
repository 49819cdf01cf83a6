//! A group that also has consumers without idem.

use idem_queue::Source;
use tokio::time::sleep;

use super::Streams;
use crate::suite::{Broker, next, numbers};
use crate::{ms, until};

const MINUTE: u64 = 60_000;

impl Streams {
    /// Adds the entry `<n>-0`, which `owner` has held for `idle` milliseconds.
    async fn add_pending(&self, n: u32, owner: &str, idle: u64) {
        self.query::<()>(&format!("XADD q {n}-0 payload {n}")).await;
        self.query::<()>(&format!("XREADGROUP GROUP g {owner} STREAMS q >")).await;
        self.query::<()>(&format!("XCLAIM q g {owner} 0 {n}-0 IDLE {idle} JUSTID")).await;
    }

    async fn calls(&self, command: &str) -> u32 {
        let statistics: String = self.query("INFO commandstats").await;
        let (_, rest) = statistics.split_once(&format!("cmdstat_{command}:calls=")).unwrap();
        rest.split(',').next().unwrap().parse().unwrap()
    }
}

#[tokio::test]
async fn only_the_entries_of_a_consumer_without_idem_wait_for_an_hour() {
    // The smaller batches make the scan continue from a cursor.
    for batch in [1, 2, 16] {
        let broker = Streams::start().await;
        let source = broker.open("q", 100).await;
        let entries = [
            ("worker", 31_000),
            ("idem-b", 31_000),
            ("worker", 61 * MINUTE),
            ("idem-worker", 50 * MINUTE),
            ("idem-a", 61 * MINUTE),
            ("idem-b", 31_000),
            ("worker", 50 * MINUTE),
            ("idem-a", 31_000),
        ];
        for (n, (owner, idle)) in (1..).zip(entries) {
            broker.add_pending(n, owner, idle).await;
        }
        let mut taken = Vec::new();
        until(async || {
            let deliveries = source.receive(batch).await.unwrap();
            assert!(deliveries.len() <= batch);
            for delivery in deliveries {
                assert_eq!(delivery.crashes, 1);
                source.ack(&delivery).await.unwrap();
                taken.push(delivery.message.payload);
            }
            taken.len() >= 5
        })
        .await;
        taken.sort();
        assert_eq!(taken, ["2", "3", "5", "6", "8"], "batches of {batch}");
        assert_eq!(broker.owners().await, ["worker", "idem-worker", "worker"]);
    }
}

#[tokio::test]
async fn a_visibility_timeout_above_an_hour_also_applies_to_a_consumer_without_idem() {
    let broker = Streams::start().await;
    let source = broker.open("q", 120 * MINUTE).await;
    broker.add_pending(1, "worker", 61 * MINUTE).await;
    broker.query::<()>("XADD q 2-0 payload new").await;
    assert_eq!(next(&source).await.message.payload, "new");
    assert_eq!(broker.owners().await[0], "worker");
}

#[tokio::test]
async fn a_scan_does_not_page_through_the_entries_of_a_consumer_without_idem() {
    let broker = Streams::start().await;
    let source = broker.open("q", 100).await;
    broker.publish(&numbers(2000)).await;
    broker.query::<()>("XREADGROUP GROUP g worker STREAMS q >").await;
    broker.query::<()>("XADD q * payload crashed").await;
    broker.query::<()>("XREADGROUP GROUP g idem-0 STREAMS q >").await;
    sleep(ms(200)).await;
    broker.query::<()>("CONFIG RESETSTAT").await;
    assert_eq!(next(&source).await.message.payload, "crashed");
    let scans = broker.calls("xpending").await;
    assert!(scans < 100, "{scans}");
}
