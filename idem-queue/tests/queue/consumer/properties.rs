//! Seeded mixes of messages, outages and crashes, for one consumer on a simulated RabbitMQ quorum queue.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use idem::{Engine, OnUnrecorded, Policy, RedisStore};
use idem_queue::{Consumer, Delivery, History, Message, QueueError, Reason, Source, json};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use test_support::{Proxy, RedisServer};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{Queue, store_error};
use crate::{AppError, app_rules, ms};

const MAX_BACKOFF: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Valid,
    Flaky,
    Unparsable,
    Declined,
    Failing,
    Crashing,
}

struct Entry {
    message: Message,
    history: String,
    crashes: u32,
    /// When the message joins the back of the queue. As on a quorum queue, a message keeps its position through a
    /// crash, whereas a retry is published anew.
    due: Instant,
    is_held: bool,
}

struct State {
    entries: BTreeMap<usize, Entry>,
    prefetched: VecDeque<usize>,
    prefetch: usize,
    dead: BTreeMap<usize, &'static str>,
    failing_writes: u32,
    jitter: StdRng,
}

impl State {
    fn refill(&mut self) {
        let free = self.prefetch - self.entries.values().filter(|entry| entry.is_held).count();
        let now = Instant::now();
        let mut ready: Vec<_> =
            self.entries.iter_mut().filter(|(_, entry)| !entry.is_held && entry.due <= now).collect();
        ready.sort_by_key(|(_, entry)| entry.due);
        for (id, entry) in ready.into_iter().take(free) {
            entry.is_held = true;
            self.prefetched.push_back(*id);
        }
    }

    fn crash(&mut self) {
        self.refill();
        self.prefetched.clear();
        for entry in self.entries.values_mut().filter(|entry| entry.is_held) {
            entry.is_held = false;
            entry.crashes += 1;
        }
    }

    /// Replaces a backoff with a seeded one, because the consumer's jitter cannot be seeded. The longer delay of a
    /// suspect's neighbor has no jitter, and is kept.
    fn seeded_delay(&mut self, delay: Duration) -> Duration {
        if delay > MAX_BACKOFF {
            return delay;
        }
        let ceiling = MAX_BACKOFF / 2_u32.pow(self.jitter.random_range(0..5));
        ceiling.mul_f64(self.jitter.random())
    }
}

struct Broker<'a>(&'a Mutex<State>);

impl Source for Broker<'_> {
    type Receipt = usize;

    fn name(&self) -> &'static str {
        "properties"
    }

    async fn receive(&self, _: usize) -> Result<Vec<Delivery<usize>>, QueueError> {
        let next = {
            let mut state = self.0.lock().unwrap();
            state.refill();
            state.prefetched.pop_front().map(|id| {
                let entry = &state.entries[&id];
                let mut delivery =
                    Delivery::new(entry.message.clone(), History::parse(&entry.history).unwrap_or_default(), id);
                delivery.crashes = entry.crashes;
                delivery
            })
        };
        sleep(ms(if next.is_some() { 1 } else { 100 })).await;
        Ok(next.into_iter().collect())
    }

    async fn ack(&self, delivery: &Delivery<usize>) -> Result<(), QueueError> {
        self.0.lock().unwrap().entries.remove(&delivery.receipt).unwrap();
        Ok(())
    }

    async fn retry(&self, delivery: &Delivery<usize>, delay: Duration) -> Result<(), QueueError> {
        let mut state = self.0.lock().unwrap();
        let entry = Entry {
            message: delivery.message.clone(),
            history: delivery.history.to_string(),
            crashes: 0,
            due: Instant::now() + state.seeded_delay(delay),
            is_held: false,
        };
        state.entries.insert(delivery.receipt, entry).unwrap();
        Ok(())
    }

    async fn dead_letter(&self, delivery: &Delivery<usize>, reason: &Reason) -> Result<(), QueueError> {
        let mut state = self.0.lock().unwrap();
        if state.failing_writes > 0 {
            state.failing_writes -= 1;
            return Err(QueueError::client("the queue is full"));
        }
        assert_eq!(state.dead.insert(delivery.receipt, reason.code()), None);
        Ok(())
    }
}

/// Consumes `kinds`, restarting after each crash. Returns each message's number of results and its dead-letter reason.
async fn consume(kinds: &[Kind], random: &mut StdRng, outage: &idem::Error) -> Vec<(u32, Option<&'static str>)> {
    let concurrency: u16 = random.random_range(1..20);
    let entry = |(id, kind): (usize, &Kind)| {
        let message = Message::new(if *kind == Kind::Unparsable { String::new() } else { id.to_string() });
        (id, Entry { message, history: String::new(), crashes: 0, due: Instant::now(), is_held: false })
    };
    let state = Mutex::new(State {
        entries: kinds.iter().enumerate().map(entry).collect(),
        prefetched: VecDeque::new(),
        prefetch: concurrency.into(),
        dead: BTreeMap::new(),
        failing_writes: random.random_range(0..20),
        jitter: StdRng::from_rng(random),
    });
    let from = Instant::now() + ms(random.random_range(0..500));
    let down = &(from..from + ms(random.random_range(0..30_000)));
    let results = &RefCell::new(vec![0; kinds.len()]);
    let crash = &Notify::new();
    let handler = |id: usize| async move {
        sleep(ms(id as u64 * 7 % 40)).await;
        if down.contains(&Instant::now()) {
            return Err(AppError::Hidden(outage.clone()));
        }
        results.borrow_mut()[id] += 1;
        match kinds[id] {
            Kind::Flaky if results.borrow()[id] < 5 => Err(AppError::Unavailable),
            Kind::Declined => Err(AppError::Invalid),
            Kind::Failing => Err(AppError::Failed),
            Kind::Crashing => {
                crash.notify_one();
                pending().await
            }
            _ => Ok(()),
        }
    };
    let drained = async || {
        while !state.lock().unwrap().entries.is_empty() {
            sleep(ms(1000)).await;
        }
    };
    loop {
        let consumer =
            Consumer::new(Broker(&state)).concurrency(concurrency).rules(app_rules().backoff(ms(100), MAX_BACKOFF));
        tokio::select! {
            biased;
            () = crash.notified() => state.lock().unwrap().crash(),
            result = consumer.run(json(handler), drained()) => break result.unwrap(),
        }
    }
    let dead = state.into_inner().unwrap().dead;
    results.take().into_iter().enumerate().map(|(id, count)| (count, dead.get(&id).copied())).collect()
}

#[tokio::test(start_paused = true)]
async fn each_message_is_settled_independently_of_its_neighbors() {
    let outage = store_error().await;
    for seed in 0..150 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut kinds = Vec::new();
        for _ in 0..6 {
            let kind =
                [Kind::Valid, Kind::Flaky, Kind::Unparsable, Kind::Declined, Kind::Failing][random.random_range(0..5)];
            kinds.extend(vec![kind; random.random_range(1..15)]);
            kinds.extend(random.random_bool(0.3).then_some(Kind::Crashing));
        }
        let ends = timeout(ms(3_600_000), consume(&kinds, &mut random, &outage))
            .await
            .unwrap_or_else(|_| panic!("seed {seed} stalls"));
        for (kind, (results, dead)) in kinds.into_iter().zip(ends) {
            let expected = match kind {
                Kind::Valid => (1, None),
                Kind::Flaky => (5, None),
                Kind::Unparsable => (0, Some("unparsable")),
                Kind::Declined => (1, Some("permanent")),
                Kind::Failing => (3, Some("max_failures")),
                Kind::Crashing => (results.max(1), Some("crashed")),
            };
            assert_eq!((results, dead), expected, "seed {seed}: {kind:?}");
        }
    }
}

#[tokio::test]
async fn payments_that_could_not_be_recorded_are_not_charged_again() {
    let server = RedisServer::start().unwrap();
    let proxy = &Proxy::start(server.port()).unwrap();
    let policy = Policy::new().lease(ms(3000)).on_unrecorded(OnUnrecorded::Fail);
    let engine = Engine::builder(RedisStore::from_url(&proxy.url()).unwrap()).policy(policy).build().unwrap();
    let queue = Queue::of(16);
    let charges = &Cell::new(0);
    let all = &tokio::sync::Barrier::new(16);
    let handler = json(|n: u32| {
        engine.operation("pay").key(&n).run(async move |_| {
            charges.update(|count| count + 1);
            if charges.get() == 16 {
                proxy.refuse(true);
                proxy.cut();
            }
            all.wait().await;
            Ok(())
        })
    });
    queue.consumer().run(handler, queue.settled(16)).await.unwrap();
    assert_eq!((charges.get(), &queue.state().dead[..]), (16, &["unrecorded"; 16][..]));
}
