//! The consumer loop, on an in-memory source and a paused clock.

use std::cell::Cell;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use idem::{Engine, ErrorKind, idempotent};
use idem_queue::{Consumer, Delivery, History, Message, QueueError, Reason, Source, json};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::{Instant, sleep};

use crate::{AppError, app_rules, ms, until};

#[derive(Clone, Default)]
struct Queue(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    waiting: Vec<(Instant, Delivery<()>)>,
    acked: usize,
    dead: Vec<&'static str>,
    delays: Vec<Duration>,
    unsettled: usize,
    peak: usize,
}

impl Queue {
    fn of(count: u32) -> Self {
        let delivery = |n: u32| (Instant::now(), Delivery::new(Message::new(n.to_string()), History::default(), ()));
        let queue = Self::default();
        queue.state().waiting.extend((0..count).map(delivery));
        queue
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn consumer(&self) -> Consumer<Self, AppError> {
        Consumer::new(self.clone()).rules(app_rules())
    }

    async fn settled(&self, count: usize) {
        until(async || self.state().acked == count).await;
    }
}

impl Source for Queue {
    type Receipt = ();

    fn name(&self) -> &'static str {
        "test"
    }

    async fn receive(&self, max: usize) -> Result<Vec<Delivery<()>>, QueueError> {
        sleep(ms(10)).await;
        let (mut state, now) = (self.state(), Instant::now());
        let due: Vec<_> = state.waiting.extract_if(.., |(at, _)| *at <= now).take(max).map(|(_, due)| due).collect();
        state.unsettled += due.len();
        state.peak = state.peak.max(state.unsettled);
        Ok(due)
    }

    async fn ack(&self, _: &Delivery<()>) -> Result<(), QueueError> {
        self.state().unsettled -= 1;
        self.state().acked += 1;
        Ok(())
    }

    async fn retry(&self, delivery: &Delivery<()>, delay: Duration) -> Result<(), QueueError> {
        let mut state = self.state();
        state.unsettled -= 1;
        state.delays.push(delay);
        state.waiting.push((Instant::now() + delay, Delivery::new(delivery.message.clone(), delivery.history, ())));
        Ok(())
    }

    async fn dead_letter(&self, _: &Delivery<()>, reason: &Reason) -> Result<(), QueueError> {
        self.state().dead.push(reason.code());
        Ok(())
    }
}

#[idempotent(name = "consumer.pay", key = n)]
async fn pay(n: u32) -> Result<(), AppError> {
    sleep(ms((n % 50).into())).await;
    Ok(())
}

fn fail_if(condition: bool, error: AppError) -> impl Future<Output = Result<(), AppError>> {
    ready(if condition { Err(error) } else { Ok(()) })
}

#[tokio::test(start_paused = true)]
async fn a_spawned_consumer_holds_no_more_messages_than_its_concurrency() {
    idem::test_engine!();
    let queue = Queue::of(500);
    tokio::spawn(queue.consumer().concurrency(7).run(json(pay), sleep(ms(60_000)))).await.unwrap().unwrap();
    let state = queue.state();
    assert_eq!((state.acked, state.peak, state.dead.len()), (500, 7, 0));
}

#[tokio::test(start_paused = true)]
async fn an_outage_pauses_the_consumer_and_dead_letters_nothing() {
    for error in [|| AppError::Failed, || AppError::Unavailable] {
        let (queue, recovery) = (Queue::of(100), Instant::now() + ms(3_600_000));
        let handler = json(|_: u32| fail_if(Instant::now() < recovery, error()));
        let consumer = queue.consumer().rules(app_rules().max_age(Duration::ZERO));
        consumer.run(handler, sleep(ms(3_700_000))).await.unwrap();
        let state = queue.state();
        assert_eq!((state.acked, state.dead.len()), (100, 0));
        assert!(state.delays.len() < 3650, "one probe per second");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deploy_that_rejects_every_message_dead_letters_fewer_than_the_threshold() {
    let (unparsable, invalid) = (Queue::of(100), Queue::of(100));
    unparsable.consumer().run(json(|_: String| pay(0)), sleep(ms(600_000))).await.unwrap();
    assert_eq!(unparsable.state().dead, ["unparsable"; 9]);
    assert_eq!(unparsable.state().waiting.len(), 91);
    let handler = json(|_: u32| fail_if(true, AppError::Invalid));
    invalid.consumer().pause_after(3).run(handler, sleep(ms(600_000))).await.unwrap();
    assert_eq!(invalid.state().dead, ["permanent"; 2]);
}

#[tokio::test(start_paused = true)]
async fn poison_messages_are_dead_lettered_when_nothing_else_is_left() {
    let queue = Queue::of(100);
    let handler = json(|n: u32| fail_if(n.is_multiple_of(4), AppError::Failed));
    queue.consumer().run(handler, queue.settled(100)).await.unwrap();
    assert_eq!(queue.state().dead, ["max_failures"; 25]);
}

#[tokio::test(start_paused = true)]
async fn a_poison_message_is_dead_lettered_after_an_outage() {
    let queue = Queue::of(1);
    let error = || if queue.state().delays.len() < 20 { AppError::Unavailable } else { AppError::Invalid };
    let consumer = queue.consumer().rules(app_rules().backoff(ms(10), ms(10)));
    consumer.run(json(|_: u32| fail_if(true, error())), queue.settled(1)).await.unwrap();
    assert_eq!(queue.state().dead, ["permanent"]);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_message_is_dead_lettered_only_while_others_succeed() {
    for (messages, dead) in [(1, 0), (100, 1)] {
        let queue = Queue::of(messages);
        let rules = app_rules().max_failures(1).max_age(Duration::ZERO).backoff(ms(1), ms(1));
        let handler = json(|n: u32| fail_if(n == 0, AppError::Unavailable));
        queue.consumer().rules(rules).run(handler, sleep(ms(5000))).await.unwrap();
        assert_eq!(queue.state().dead.len(), dead);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_a_failure_of_its_own_message() {
    let queue = Queue::of(3);
    let handler = json(|n: u32| {
        assert_ne!(n, 0);
        async move {
            assert_ne!(n, 1);
            Ok(())
        }
    });
    queue.consumer().run(handler, queue.settled(3)).await.unwrap();
    assert_eq!(queue.state().dead, ["max_failures"; 2]);
}

#[tokio::test(start_paused = true)]
async fn retries_beyond_the_budget_are_postponed() {
    for (budget, expected) in [(0.2, 195..=201), (1.0, 500..=500)] {
        let (queue, calls) = (Queue::of(1000), Cell::new(0));
        let handler = json(|n: u32| fail_if(calls.replace(calls.get() + 1) < 1000 && n % 2 == 1, AppError::Failed));
        queue.consumer().retry_budget(budget).run(handler, queue.settled(1000)).await.unwrap();
        let prompt = queue.state().delays.iter().filter(|delay| **delay < ms(30_000)).count();
        assert!(expected.contains(&prompt), "{prompt}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_stopped_engine_stops_the_consumer_and_keeps_every_message() {
    let queue = Queue::of(100);
    let run = || queue.consumer().rules(app_rules().permanent(|_| true)).run(json(pay), pending::<()>());
    assert!(matches!(run().await, Err(QueueError::Engine(error)) if error.kind() == ErrorKind::NoEngine));
    let engine = Engine::in_memory();
    engine.shutdown(Duration::ZERO).await;
    idem::with_engine(engine, run()).await.unwrap();
    assert_eq!(queue.state().waiting.len(), 100);
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_outlasts_the_shutdown_timeout_is_not_acknowledged() {
    let (queue, started) = (Queue::of(1), Instant::now());
    let handler = |_: Message| pending::<Result<(), AppError>>();
    let result = queue.consumer().shutdown_timeout(ms(2000)).run(handler, sleep(ms(1000))).await;
    assert!(matches!(result, Err(QueueError::ShutdownTimeout)));
    assert_eq!((queue.state().acked, started.elapsed().as_secs()), (0, 3));
}

#[tokio::test]
async fn invalid_settings_are_rejected() {
    let consumer = || Queue::of(1).consumer();
    for consumer in [consumer().concurrency(0), consumer().pause_after(1), consumer().retry_budget(f64::NAN)] {
        assert!(matches!(consumer.run(json(pay), pending::<()>()).await, Err(QueueError::Config(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn dispositions_and_reasons_are_counted() {
    let (recorder, queue) = (DebuggingRecorder::new(), Queue::of(5));
    let _guard = metrics::set_default_local_recorder(&recorder);
    queue.consumer().run(json(|n: u32| fail_if(n == 0, AppError::Failed)), queue.settled(5)).await.unwrap();
    let mut counts = Vec::new();
    for (key, .., value) in recorder.snapshotter().snapshot().into_vec() {
        if let DebugValue::Counter(count @ 1..) = value {
            counts.push(format!("{} {count}", key.key().labels().last().unwrap().value()));
        }
    }
    counts.sort();
    assert_eq!(counts, ["ack 4", "dead_letter 1", "max_failures 1", "retry 2"]);
}
