//! The Kafka adapter: a backlog of large records compared with a plain loop, and the duration of a redrive.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use idem::queue::{Consumer, Kafka, KafkaPublisher, Message, Publisher, Redrive};
use rdkafka::consumer::{Consumer as _, StreamConsumer};
use rdkafka::{ClientConfig, Message as _};
use serde::Serialize;
use test_support::KafkaServer;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::stats::median;

const RECORD_BYTES: usize = 100_000;
const RECORDS: u32 = 2000;
const LETTERS: u32 = 5000;

#[derive(Serialize)]
pub(crate) struct Report {
    backlog: Backlog,
    redrives: Vec<Redriven>,
}

#[derive(Serialize)]
struct Backlog {
    consumer_per_second: f64,
    baseline_per_second: f64,
    /// The median of the rounds' ratios.
    ratio: f64,
}

#[derive(Serialize)]
struct Redriven {
    keys: u32,
    seconds: f64,
}

pub(crate) fn measure(runtime: &Runtime, is_quick: bool) -> Result<Report, Failure> {
    let server = KafkaServer::start()?;
    runtime.block_on(async {
        let mut report =
            Report { backlog: backlog(&server, if is_quick { 1 } else { 3 }).await?, redrives: Vec::new() };
        for &keys in if is_quick { &[50][..] } else { &[LETTERS, 50, 1] } {
            report.redrives.push(Redriven { keys, seconds: redrive(&server, keys).await?.as_secs_f64() });
        }
        Ok(report)
    })
}

fn config(server: &KafkaServer, group: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", server.bootstrap_servers())
        .set("group.id", group)
        .set("auto.offset.reset", "earliest");
    config
}

async fn publish(server: &KafkaServer, topic: &str, messages: &[Message]) -> Result<(), Failure> {
    let publisher = KafkaPublisher::connect(config(server, "producer").set("linger.ms", "0"))?;
    for batch in messages.chunks(100) {
        publisher.publish(topic, batch).await?;
    }
    Ok(())
}

/// Stands in for a short request, and measures the rate from the first record on, which excludes joining the group.
#[derive(Default)]
struct Work {
    started: Cell<Option<Instant>>,
    done: Cell<u32>,
    rate: Cell<f64>,
    finished: Notify,
}

impl Work {
    async fn handle(&self) -> Result<(), idem::Error> {
        let started = self.started.get().unwrap_or_else(Instant::now);
        self.started.set(Some(started));
        sleep(Duration::from_millis(1)).await;
        if self.done.replace(self.done.get() + 1) + 1 == RECORDS {
            self.rate.set(f64::from(RECORDS) / started.elapsed().as_secs_f64());
            self.finished.notify_one();
        }
        Ok(())
    }
}

async fn backlog(server: &KafkaServer, rounds: usize) -> Result<Backlog, Failure> {
    for topic in ["large", "large.dead"] {
        server.create_topic(topic, 1, &[])?;
    }
    publish(server, "large", &vec![Message::new(vec![0; RECORD_BYTES]); RECORDS as usize]).await?;
    let mut rates = [Vec::new(), Vec::new()];
    for (run, side) in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]).enumerate() {
        let config = config(server, &format!("run-{run}"));
        let work = Work::default();
        if side == 0 {
            let consumer = Consumer::new(Kafka::new(&config, "large")?);
            consumer.run(|_: Message| work.handle(), work.finished.notified()).await?;
        } else {
            let client: StreamConsumer = config.create()?;
            client.subscribe(&["large"])?;
            for _ in 0..RECORDS {
                let _record = client.recv().await?;
                work.handle().await?;
            }
        }
        rates[side].push(work.rate.get());
    }
    let [ours, theirs] = rates;
    let ratios: Vec<_> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
    Ok(Backlog { consumer_per_second: median(&ours), baseline_per_second: median(&theirs), ratio: median(&ratios) })
}

async fn redrive(server: &KafkaServer, keys: u32) -> Result<Duration, Failure> {
    let topic = format!("keys-{keys}");
    let dead_letter_topic = format!("keys-{keys}.dead");
    for topic in [&topic, &dead_letter_topic] {
        server.create_topic(topic, 4, &[])?;
    }
    let letter = |n: u32| {
        Message::new(format!("{n:200}")).with_key((n % keys).to_string()).with_header("idem-dead-reason", "unparsable")
    };
    publish(server, &dead_letter_topic, &(0..LETTERS).map(letter).collect::<Vec<_>>()).await?;
    let config = config(server, &topic);
    let started = Instant::now();
    let moved = Kafka::new(&config, &topic)?.redrive_with(Redrive::new()).await?.total_selected();
    let elapsed = started.elapsed();

    let client: StreamConsumer = config.create()?;
    let mut latest = HashMap::new();
    client.subscribe(&[&topic])?;
    for _ in 0..moved {
        let n: u32 = str::from_utf8(client.recv().await?.payload().unwrap_or_default())?.trim().parse()?;
        if latest.insert(n % keys, n) >= Some(n) {
            return Err("the redrive reordered or repeated the messages of a key".into());
        }
    }
    if moved == LETTERS as usize { Ok(elapsed) } else { Err("not every dead letter was redriven".into()) }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Backlog { consumer_per_second, baseline_per_second, ratio } = self.backlog;
        writeln!(f, "| Consumer (records/s) | Plain loop (records/s) | Ratio |\n|---|---|---|")?;
        writeln!(f, "| {consumer_per_second:.0} | {baseline_per_second:.0} | {ratio:.2} |")?;
        writeln!(f, "\n| Distinct keys | Redrive of {LETTERS} dead letters (s) |\n|---|---|")?;
        self.redrives.iter().try_for_each(|row| writeln!(f, "| {} | {:.1} |", row.keys, row.seconds))
    }
}
