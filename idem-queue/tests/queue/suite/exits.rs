//! Worker processes that some messages end. `cargo xtask release-check --only exits` runs these scenarios.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::future::pending;
use std::io::Write as _;
use std::process;

use idem_queue::{Consumer, Disposition, Source, json};
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use super::{Broker, next, numbers};
use crate::worker::Worker;
use crate::{AppError, ms};

const MESSAGES: u32 = 300;
const FATAL: [u32; 6] = [25, 75, 125, 175, 225, 275];
/// A fatal message takes this many further exits at most, on average, if its count was capped or, on Kafka, not yet
/// watched.
const EXTRA_EXITS: usize = 5;

/// A queue that another process can consume.
pub(crate) trait Remote: Broker {
    /// The exits that a fatal message takes if it is the only one.
    const EXITS: usize = 5;

    /// Returns the server's address and the queue's name.
    fn address(&self) -> [String; 2];
    async fn attach(server: &str, queue: &str) -> impl Source;
}

macro_rules! exit_tests {
    ($broker:ty) => {
        mod exits {
            #[tokio::test]
            #[ignore = "slow"]
            async fn only_fatal_messages_are_dead_lettered_by_one_worker() {
                Box::pin($crate::suite::exits::only_fatal_messages_are_dead_lettered::<$broker>(1)).await;
            }

            #[tokio::test]
            #[ignore = "slow"]
            async fn only_fatal_messages_are_dead_lettered_by_three_workers() {
                Box::pin($crate::suite::exits::only_fatal_messages_are_dead_lettered::<$broker>(3)).await;
            }
        }
    };
}
pub(crate) use exit_tests;

fn record(log: &str, event: &str, n: u32) {
    // A single write keeps the lines of several workers apart.
    File::options().append(true).open(log).unwrap().write_all(format!("{event} {n}\n").as_bytes()).unwrap();
}

fn recorded(log: &str, event: &str) -> Vec<u32> {
    let text = fs::read_to_string(log).unwrap();
    let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.filter_map(|line| line.strip_prefix(event)?.trim().parse().ok()).collect()
}

async fn work(source: impl Source, log: &str) {
    let handler = json(|n: u32| async move {
        sleep(ms(10 + u64::from(n * 7 % 40))).await;
        if FATAL.contains(&n) {
            record(log, "exit", n);
            process::exit(1);
        }
        record(log, "done", n);
        Ok::<_, AppError>(())
    });
    let log = log.to_owned();
    let consumer = Consumer::new(source).on_failure(move |failure| {
        assert!(matches!(failure.disposition, Disposition::DeadLetter(_)));
        record(&log, "dead", serde_json::from_slice(&failure.message.payload).unwrap());
    });
    consumer.run(handler, pending::<()>()).await.unwrap();
}

pub(crate) async fn only_fatal_messages_are_dead_lettered<B: Remote>(count: usize) {
    if let Some([server, queue, log]) = Worker::arguments() {
        return Box::pin(work(B::attach(&server, &queue).await, &log)).await;
    }
    let broker = B::start().await;
    let file = NamedTempFile::new().unwrap();
    let log = file.path().to_str().unwrap();
    let [server, queue] = broker.address();
    broker.publish(&numbers(MESSAGES)).await;

    let started = Instant::now();
    let settled = || BTreeSet::from_iter([recorded(log, "done"), recorded(log, "dead")].concat()).len();
    let mut workers: Vec<Worker> = Vec::new();
    while settled() < MESSAGES as usize {
        assert!(
            recorded(log, "exit").len() <= (B::EXITS + EXTRA_EXITS) * FATAL.len(),
            "the fatal messages are not stopped"
        );
        assert!(started.elapsed() < ms(1_800_000), "only {} messages were settled", settled());
        workers.retain_mut(Worker::is_running);
        workers.resize_with(count, || Worker::spawn(&[&server, &queue, log]));
        sleep(ms(100)).await;
    }
    println!("{} exits in {:?}", recorded(log, "exit").len(), started.elapsed());
    assert_eq!(BTreeSet::from_iter(recorded(log, "dead")), FATAL.into());

    // An exit may have interrupted the writing of the last dead letters.
    workers.retain_mut(Worker::is_running);
    workers.resize_with(count, || Worker::spawn(&[&server, &queue, log]));
    let mut letters = broker.dead_letter_source().await;
    letters.start(1).await.unwrap();
    let mut written = BTreeSet::new();
    while written.len() < FATAL.len() {
        let letter = next(&letters).await;
        assert_eq!(letter.message.header("idem-dead-reason"), Some(&b"crashed"[..]));
        written.insert(serde_json::from_slice::<u32>(&letter.message.payload).unwrap());
        letters.ack(&letter).await.unwrap();
    }
    letters.close().await.unwrap();
    assert_eq!(written, FATAL.into());
}
