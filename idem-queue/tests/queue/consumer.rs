//! The consumer loop, on an in-memory source and a paused clock.

mod crashes;
mod pauses;
mod properties;
mod redeliveries;
mod rules;
mod shutdowns;

use std::cell::Cell;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use idem::{Engine, ErrorKind, idempotent};
use idem_queue::{Consumer, Delivery, History, Message, QueueError, Reason, Source, json};
use metrics_exporter_prometheus::PrometheusBuilder;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::{Instant, sleep};

use crate::{AppError, app_rules, ms, until};

#[derive(Clone, Default)]
struct Queue(Arc<Mutex<State>>, &'static str);

#[derive(Default)]
struct State {
    waiting: Vec<(Instant, Delivery<()>)>,
    acked: usize,
    dead: Vec<&'static str>,
    delays: Vec<Duration>,
    unsettled: usize,
    peak: usize,
    /// What the next pause returns.
    prefetched: Vec<Delivery<()>>,
    pauses: usize,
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
        self.1
    }

    async fn receive(&self, max: usize) -> Result<Vec<Delivery<()>>, QueueError> {
        sleep(ms(10)).await;
        let mut state = self.state();
        let now = Instant::now();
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

    async fn pause(&self) -> Result<Vec<Delivery<()>>, QueueError> {
        let mut state = self.state();
        state.pauses += 1;
        state.unsettled += state.prefetched.len();
        Ok(state.prefetched.split_off(0))
    }
}

#[idempotent(name = "consumer.pay", key = n)]
async fn pay(n: u32) -> Result<(), AppError> {
    sleep(ms((n % 50).into())).await;
    Ok(())
}

async fn store_error() -> idem::Error {
    let server = test_support::RedisServer::start().unwrap();
    let proxy = test_support::Proxy::start(server.port()).unwrap();
    proxy.refuse(true);
    let engine = Engine::new(idem::RedisStore::from_url(&proxy.url()).unwrap());
    engine.operation("pay").key("k").run(async |_| Ok(())).await.unwrap_err()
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
async fn a_store_outage_pauses_the_consumer_and_dead_letters_nothing() {
    let outage = store_error().await;
    for wrap in [AppError::Idem, AppError::Hidden] {
        let queue = Queue::of(100);
        let recovery = Instant::now() + ms(3_600_000);
        let handler = json(|_: u32| fail_if(Instant::now() < recovery, wrap(outage.clone())));
        let consumer = queue.consumer().rules(app_rules().max_age(Duration::ZERO));
        consumer.run(handler, sleep(ms(3_700_000))).await.unwrap();
        let state = queue.state();
        assert_eq!((state.acked, state.dead.len()), (100, 0));
        assert!(state.delays.len() < 3650, "one probe per second");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_explicit_threshold_keeps_unparsable_messages_queued() {
    let default = Queue::of(100);
    let explicit = Queue::of(100);
    let invalid = Queue::of(100);
    default.consumer().run(json(|_: String| pay(0)), default.settled(100)).await.unwrap();
    assert_eq!(default.state().dead, ["unparsable"; 100]);
    explicit.consumer().pause_after(10).run(json(|_: String| pay(0)), sleep(ms(600_000))).await.unwrap();
    assert_eq!(explicit.state().dead, ["unparsable"; 9]);
    assert_eq!(explicit.state().waiting.len(), 91);
    let handler = json(|_: u32| fail_if(true, AppError::Invalid));
    invalid.consumer().pause_after(3).run(handler, invalid.settled(100)).await.unwrap();
    assert_eq!(invalid.state().dead, ["permanent"; 100]);
}

#[tokio::test(start_paused = true)]
async fn valid_messages_run_behind_many_that_fail() {
    for error in [|| AppError::Invalid, || AppError::Unavailable, || AppError::Failed] {
        let queue = Queue::of(220);
        let valid = Cell::new(0);
        let handler = json(|n: u32| {
            valid.update(|count| count + u32::from(n >= 200));
            fail_if(n < 200, error())
        });
        queue.consumer().run(handler, sleep(ms(1000))).await.unwrap();
        assert_eq!(valid.get(), 20);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_unclassified_outage_among_successes_dead_letters_nothing() {
    let queue = Queue::of(400);
    let recovery = Instant::now() + ms(60_000);
    let handler = json(|n: u32| fail_if(n.is_multiple_of(10) && Instant::now() < recovery, AppError::Failed));
    let rules = idem_queue::Rules::new().backoff(ms(10), ms(1000));
    Consumer::new(queue.clone()).rules(rules).run(handler, queue.settled(400)).await.unwrap();
    assert_eq!(queue.state().dead, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_a_failure_and_the_hook_sees_each_one() {
    let queue = Queue::of(3);
    let (sender, seen) = std::sync::mpsc::channel();
    let consumer = queue.consumer().handler_timeout(ms(5000)).on_failure(move |failure| {
        let is_dead = matches!(failure.disposition, idem_queue::Disposition::DeadLetter(_));
        sender.send(format!("{} {} {is_dead}", failure.description, failure.error.is_some())).unwrap();
        panic!("a faulty hook changes nothing");
    });
    let handler =
        json(|n: u32| async move { if n == 0 { pending().await } else { fail_if(n == 1, AppError::Invalid).await } });
    consumer.run(handler, queue.settled(3)).await.unwrap();
    let timeout = |is_dead| format!("the handler timed out after 5s false {is_dead}");
    assert_eq!(Vec::from_iter(seen), ["invalid true true".to_owned(), timeout(false), timeout(false), timeout(true)]);
    assert_eq!(queue.state().dead, ["permanent", "max_failures"]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_consumer_does_not_hide_the_oldest_handler() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let oldest = async |after| {
        sleep(ms(after)).await;
        let mut series = recorder.snapshotter().snapshot().into_vec().into_iter();
        let found = series.find(|(key, ..)| key.key().name() == idem::metrics::QUEUE_OLDEST_HANDLER_SECONDS);
        let Some((.., DebugValue::Gauge(seconds))) = found else { panic!("no gauge") };
        seconds.round().to_string()
    };
    let run = |count| {
        let handler = |_: Message| async {
            sleep(ms(60_000)).await;
            Ok(())
        };
        Queue(Queue::of(count).0, "ages").consumer().run(handler, sleep(ms(100_000)))
    };
    let (busy, idle, during, after) = tokio::join!(biased; run(1), run(0), oldest(30_500), oldest(70_500));
    busy.and(idle).unwrap();
    assert_eq!([during, after], ["30", "0"]);
}

#[tokio::test(start_paused = true)]
async fn a_recorder_of_metrics_0_25_receives_the_consumers_metrics() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let queue = Queue(Queue::of(3).0, "orders");
    queue.consumer().run(json(|n: u32| fail_if(n == 0, AppError::Invalid)), queue.settled(3)).await.unwrap();
    let text = recorder.handle().render();
    for line in [
        "# HELP idem_queue_dead_letters_total Messages moved to a dead-letter queue.",
        r#"idem_queue_messages_total{queue="orders",disposition="ack"} 2"#,
        r#"idem_queue_messages_total{queue="orders",disposition="retry"} 0"#,
        r#"idem_queue_dead_letters_total{queue="orders",reason="permanent"} 1"#,
        r#"idem_queue_oldest_handler_seconds{queue="orders"} 0"#,
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
    }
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
async fn an_overdue_message_is_dead_lettered_whatever_its_neighbors_do() {
    for messages in [1, 100] {
        let queue = Queue::of(messages);
        let rules = app_rules().max_failures(1).max_age(Duration::ZERO).backoff(ms(1), ms(1));
        let handler = json(|n: u32| fail_if(n == 0, AppError::Unavailable));
        queue.consumer().rules(rules).run(handler, sleep(ms(5000))).await.unwrap();
        assert_eq!(queue.state().dead.len(), 1);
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
        let queue = Queue::of(1000);
        let calls = Cell::new(0);
        let handler = json(|n: u32| fail_if(calls.replace(calls.get() + 1) < 1000 && n % 2 == 1, AppError::Failed));
        queue.consumer().retry_budget(budget).run(handler, queue.settled(1000)).await.unwrap();
        let prompt = queue.state().delays.iter().filter(|delay| **delay < ms(30_000)).count();
        assert!(expected.contains(&prompt), "{prompt}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_requested_delay_holds_within_and_beyond_the_budget() {
    for error in [|| AppError::Unavailable, || AppError::Failed] {
        let queue = Queue::of(200);
        let consumer = queue.consumer().rules(app_rules().retry_after(|_| Some(ms(120_000))));
        consumer.run(json(|_: u32| fail_if(true, error())), sleep(ms(100_000))).await.unwrap();
        assert_eq!(queue.state().delays, [ms(120_000); 200]);
    }
}

#[tokio::test(start_paused = true)]
async fn payments_that_timed_out_wait_for_their_lookups_without_a_dead_letter() {
    #[idempotent(
        name = "consumer.times_out_twice", key = n, skip(sent),
        at_most_once, recover = ready(Ok(None)), recover_after = "5m",
    )]
    async fn times_out_twice(sent: &Mutex<Vec<(u32, Instant)>>, n: u32) -> Result<(), AppError> {
        let mut sent = sent.lock().unwrap();
        sent.push((n, Instant::now()));
        if sent.iter().filter(|(number, _)| *number == n).count() < 3 { Err(AppError::Failed) } else { Ok(()) }
    }

    idem::test_engine!();
    let queue = Queue::of(200);
    let sent = Mutex::default();
    let consumer = Consumer::new(queue.clone());
    consumer.run(json(|n: u32| times_out_twice(&sent, n)), sleep(ms(1_200_000))).await.unwrap();
    let state = queue.state();
    assert_eq!((state.acked, state.dead.len()), (200, 0));
    let mut sent = sent.into_inner().unwrap();
    sent.sort_unstable();
    assert_eq!(sent.len(), 600);
    for times in sent.chunks(3) {
        assert!(times.windows(2).all(|pair| pair[1].1 - pair[0].1 > ms(330_000)), "{times:?}");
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
    let queue = Queue::of(1);
    let started = Instant::now();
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
    let recorder = DebuggingRecorder::new();
    let queue = Queue::of(5);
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
