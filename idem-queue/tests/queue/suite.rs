//! The scenarios that every adapter must pass.

pub(crate) mod exits;
mod late;
mod redrives;
mod shutdowns;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{TryFutureExt as _, join_all, try_join_all};
use idem::{Engine, RedisStore};
use idem_queue::{Consumer, Delivery, Disposition, Message, Reason, Redrive, RedriveReport, Source, json};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use test_support::{Proxy, RedisServer};
use tokio::time::{Instant, sleep};

pub(crate) use self::late::{
    a_late_redrive_blocks_an_expired_charge_but_a_new_message_reuses_its_key,
    a_retry_after_the_workers_were_stopped_blocks_an_expired_charge,
};
pub(crate) use self::redrives::{
    a_message_keeps_its_age_through_redrives, a_redrive_leaves_old_dead_letters,
    a_redrive_leaves_the_messages_that_have_run, retries_and_outages_count_toward_the_age,
};
pub(crate) use self::shutdowns::deploys_that_cancel_a_handler_add_no_crash_and_no_failure;
#[cfg(any(feature = "lapin", feature = "redis-streams"))]
pub(crate) use self::shutdowns::new_messages_do_not_wait_for_a_consumer_that_is_shutting_down;
use crate::{AppError, app_rules, ms, until};

/// One queue on a private broker.
pub(crate) trait Broker {
    /// Exceeds the time after which the broker gives up on a silent consumer, if it is configured with one.
    const SLOW_MILLIS: u64;
    /// How many consumers compete for a slow message.
    const COMPETITORS: usize = 2;

    async fn start() -> Self;
    async fn source(&self) -> impl Source;
    async fn dead_letter_source(&self) -> impl Source;
    async fn publish(&self, messages: &[Message]);
    async fn reject_dead_letters(&self, reject: bool);
    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport;
    /// Returns how many messages a new consumer would receive.
    async fn backlog(&self) -> usize;

    /// Moves up to `limit` dead letters of any reason and age, and returns how many it moved.
    async fn redrive(&self, limit: usize) -> usize {
        self.redrive_with(everything().limit(limit)).await.total_selected()
    }
}

/// Selects the dead letters of every reason and age.
pub(crate) fn everything() -> Redrive {
    let defaults = ["unparsable", "permanent", "max_failures", "crashed", "invalid_key"];
    let recorded =
        ["mismatch", "unknown_outcome", "exhausted", "corrupt", "undecodable", "result_not_kept", "unrecorded"];
    Redrive::new().reasons(defaults.into_iter().chain(recorded).chain(["other"])).newer_than(Duration::MAX)
}

macro_rules! shared_tests {
    ($broker:ty) => {
        $crate::suite::shared_tests!($broker:
            a_crash_between_side_effect_and_ack_is_replayed,
            a_slow_handler_keeps_its_message,
            poison_messages_are_dead_lettered_and_can_be_redriven,
            a_redrive_leaves_the_messages_that_have_run,
            a_redrive_leaves_old_dead_letters,
            a_message_keeps_its_age_through_redrives,
            a_late_redrive_blocks_an_expired_charge_but_a_new_message_reuses_its_key,
            a_retry_after_the_workers_were_stopped_blocks_an_expired_charge,
            retries_and_outages_count_toward_the_age,
            a_store_outage_dead_letters_nothing,
            terminal_results_run_once_and_hold_up_nothing,
            a_message_that_turns_unparsable_after_a_crash_may_have_run,
            a_failing_dead_letter_write_keeps_the_message,
            a_retry_waits_for_the_delay_in_its_error,
            a_payment_that_timed_out_is_looked_up_after_its_wait,
            deploys_that_cancel_a_handler_add_no_crash_and_no_failure,
            shutdown_settles_running_handlers_and_leaves_the_rest
        );
    };
    ($broker:ty: $($name:ident),*) => {$(
        #[tokio::test]
        async fn $name() {
            Box::pin($crate::suite::$name(&<$broker>::start().await)).await;
        }
    )*};
}
pub(crate) use shared_tests;

/// An idempotent function that logs its side effects.
pub(crate) struct Ledger {
    engine: Engine,
    effects: RefCell<Vec<u32>>,
    handled: RefCell<BTreeSet<u32>>,
    pub(crate) calls: Cell<u32>,
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self {
            engine: Engine::in_memory(),
            effects: RefCell::default(),
            handled: RefCell::default(),
            calls: Cell::new(0),
        }
    }

    pub(crate) async fn book(&self, n: u32) -> Result<(), AppError> {
        self.calls.update(|calls| calls + 1);
        let body = async |_| {
            self.effects.borrow_mut().push(n);
            Ok::<_, AppError>(())
        };
        self.engine.operation("book").key_only(&n).run(body).await?;
        self.handled.borrow_mut().insert(n);
        Ok(())
    }

    pub(crate) async fn handled(&self, count: usize) {
        until(async || self.handled.borrow().len() >= count).await;
    }

    pub(crate) async fn assert_booked_once(&self, count: u32, broker: &impl Broker) {
        self.effects.borrow_mut().sort_unstable();
        assert_eq!(*self.effects.borrow(), (0..count).collect::<Vec<_>>());
        until(async || broker.backlog().await == 0).await;
    }
}

pub(crate) fn numbers(count: u32) -> Vec<Message> {
    let message = |n: u32| Message::new(n.to_string()).with_id(format!("id-{n}")).with_key(format!("key-{n}"));
    (0..count).map(|n| message(n).with_header("trace", &b"\0\xff"[..])).collect()
}

pub(crate) fn consumer<S: Source>(source: S) -> Consumer<S, AppError> {
    Consumer::new(source).concurrency(4).rules(app_rules().backoff(ms(20), ms(100)))
}

pub(crate) async fn next<S: Source>(source: &S) -> Delivery<S::Receipt> {
    let mut found = None;
    until(async || {
        found = source.receive(1).await.unwrap().pop();
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Reads `count` messages without settling them, sorted by id.
pub(crate) async fn peek(mut source: impl Source, count: usize) -> Vec<Message> {
    source.start(100).await.unwrap();
    let mut deliveries = Vec::new();
    until(async || {
        deliveries.extend(source.receive(100).await.unwrap());
        deliveries.len() >= count
    })
    .await;
    source.close().await.unwrap();
    deliveries.sort_by_key(|delivery| delivery.message.id.clone());
    deliveries.into_iter().map(|delivery| delivery.message).collect()
}

pub(crate) async fn a_crash_between_side_effect_and_ack_is_replayed(broker: &impl Broker) {
    let ledger = &Ledger::new();
    broker.publish(&numbers(10)).await;
    let never_returns = json(|n| async move { ledger.book(n).await.and(pending::<Result<(), _>>().await) });
    tokio::select! {
        result = consumer(broker.source().await).run(never_returns, pending::<()>()) => panic!("{result:?}"),
        () = ledger.handled(2) => ledger.handled.borrow_mut().clear(),
    }
    consumer(broker.source().await).run(json(|n| ledger.book(n)), ledger.handled(10)).await.unwrap();
    ledger.assert_booked_once(10, broker).await;
}

pub(crate) async fn a_slow_handler_keeps_its_message<B: Broker>(broker: &B) {
    let ledger = &Ledger::new();
    let deliveries = &Cell::new(0);
    broker.publish(&numbers(1)).await;
    let slow = |n| async move {
        deliveries.update(|count| count + 1);
        sleep(ms(B::SLOW_MILLIS)).await;
        ledger.book(n).await
    };
    let settled = || until(async || ledger.calls.get() > 0 && broker.backlog().await == 0);
    let run = |source| consumer(source).concurrency(1).run(json(slow), settled());
    let sources = join_all((0..B::COMPETITORS).map(|_| broker.source())).await;
    try_join_all(sources.into_iter().map(run)).await.unwrap();
    assert_eq!(deliveries.get(), 1);
    ledger.assert_booked_once(1, broker).await;
}

pub(crate) async fn poison_messages_are_dead_lettered_and_can_be_redriven(broker: &impl Broker) {
    let ledger = &Ledger::new();
    let failures = &Cell::new(0);
    let mut messages = numbers(10);
    messages[0].payload = vec![0xff, 0].into();
    broker.publish(&messages).await;
    let handler = json(|n| async move {
        failures.update(|count| count + u32::from(n == 4));
        if n == 4 { Err(AppError::Failed) } else { ledger.book(n).await }
    });
    let done = async {
        let dead = peek(broker.dead_letter_source().await, 2).await;
        for (dead, (original, reason)) in
            dead.iter().zip([(&messages[0], "unparsable"), (&messages[4], "max_failures")])
        {
            assert_eq!((&dead.id, &dead.key, &dead.payload), (&original.id, &original.key, &original.payload));
            assert_eq!(dead.header("trace"), original.header("trace"));
            assert_eq!(dead.header("idem-dead-reason"), Some(reason.as_bytes()));
        }
        ledger.handled(8).await;
    };
    consumer(broker.source().await).run(handler, done).await.unwrap();
    assert_eq!(failures.get(), 3);

    until(async || broker.redrive(1).await == 1).await;
    until(async || broker.redrive(usize::MAX).await == 1).await;
    assert_eq!(broker.redrive(usize::MAX).await, 0);
    let fixed = |message: Message| {
        assert!(message.headers.iter().all(|(name, _)| !name.starts_with(Reason::HEADER_PREFIX)));
        ledger.book(message.id.unwrap()[3..].parse().unwrap())
    };
    consumer(broker.source().await).run(fixed, ledger.handled(10)).await.unwrap();
    ledger.assert_booked_once(10, broker).await;
}

pub(crate) async fn a_store_outage_dead_letters_nothing(broker: &impl Broker) {
    let store = RedisServer::start().unwrap();
    let proxy = Proxy::start(store.port()).unwrap();
    proxy.refuse(true);
    let engine = Engine::builder(RedisStore::from_url(&proxy.url()).unwrap()).store_timeout(ms(500)).build().unwrap();
    let ledger = Ledger { engine, ..Ledger::new() };
    broker.publish(&numbers(5)).await;
    let recovered = async {
        until(async || ledger.calls.get() > 20).await;
        assert!(ledger.effects.borrow().is_empty());
        proxy.refuse(false);
        ledger.handled(5).await;
    };
    let hidden = |error| if let AppError::Idem(error) = error { AppError::Hidden(error) } else { error };
    let strict = app_rules().max_failures(1).backoff(ms(20), ms(100));
    consumer(broker.source().await)
        .rules(strict)
        .run(json(|n| ledger.book(n).map_err(hidden)), recovered)
        .await
        .unwrap();
    ledger.assert_booked_once(5, broker).await;
    assert_eq!(broker.redrive(usize::MAX).await, 0);
}

pub(crate) async fn a_failing_dead_letter_write_keeps_the_message(broker: &impl Broker) {
    let source = broker.source().await;
    let deliveries = &Cell::new(0);
    broker.publish(&numbers(1)).await;
    broker.reject_dead_letters(true).await;
    let handler = |_: Message| async {
        deliveries.update(|count| count + 1);
        Err::<(), _>(AppError::Invalid)
    };
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let repaired = async {
        // This exceeds RabbitMQ's delivery limit.
        let mut failed = 0;
        until(async || {
            for (key, .., value) in recorder.snapshotter().snapshot().into_vec() {
                if let DebugValue::Counter(count) = value
                    && key.key().labels().any(|label| label.value() == "dead_letter_failed")
                {
                    failed += count;
                }
            }
            failed > 22
        })
        .await;
        broker.reject_dead_letters(false).await;
        let dead = peek(broker.dead_letter_source().await, 1).await;
        assert_eq!(dead[0].header("idem-dead-reason"), Some(&b"permanent"[..]));
        assert_eq!((dead[0].header("idem-dead-error"), deliveries.get()), (Some(&b"invalid"[..]), 1));
    };
    consumer(source).run(handler, repaired).await.unwrap();
    until(async || broker.backlog().await == 0).await;
}

pub(crate) async fn shutdown_settles_running_handlers_and_leaves_the_rest(broker: &impl Broker) {
    let ledger = &Ledger::new();
    let is_stopping = &Cell::new(false);
    broker.publish(&numbers(30)).await;
    let handler = json(|n| async move {
        ledger.book(n).await?;
        until(async || is_stopping.get()).await;
        Ok(())
    });
    let signal = async {
        ledger.handled(2).await;
        is_stopping.set(true);
    };
    consumer(broker.source().await).run(handler, signal).await.unwrap();
    assert!(ledger.calls.get() <= 4);
    consumer(broker.source().await).run(json(|n| ledger.book(n)), ledger.handled(30)).await.unwrap();
    assert_eq!(ledger.calls.get(), 30, "nothing is redelivered");
    ledger.assert_booked_once(30, broker).await;
}

pub(crate) async fn terminal_results_run_once_and_hold_up_nothing(broker: &impl Broker) {
    let ledger = &Ledger::new();
    let declines = &Cell::new(0);
    let dead = Arc::new(AtomicU32::new(0));
    broker
        .publish(&[vec![Message::new("not JSON"); 30], vec![Message::new("\u{feff}99"); 12], numbers(20)].concat())
        .await;
    let handler = json(|n| async move {
        declines.update(|count| count + u32::from(n == 99));
        if n == 99 { Err(AppError::Invalid) } else { ledger.book(n).await }
    });
    let done = async {
        ledger.handled(20).await;
        until(async || dead.load(Relaxed) == 42).await;
    };
    let counter = Arc::clone(&dead);
    let consumer = consumer(broker.source().await).on_failure(move |failure| {
        counter.fetch_add(matches!(failure.disposition, Disposition::DeadLetter(_)).into(), Relaxed);
    });
    consumer.run(handler, done).await.unwrap();
    assert_eq!(declines.get(), 12);
    ledger.assert_booked_once(20, broker).await;
}

pub(crate) async fn a_message_that_turns_unparsable_after_a_crash_may_have_run(broker: &impl Broker) {
    let ledger = &Ledger::new();
    broker.publish(&numbers(1)).await;
    let never_returns = json(|n| async move { ledger.book(n).await.and(pending::<Result<(), _>>().await) });
    tokio::select! {
        result = consumer(broker.source().await).run(never_returns, pending::<()>()) => panic!("{result:?}"),
        () = ledger.handled(1) => {}
    }
    let done = async {
        let dead = peek(broker.dead_letter_source().await, 1).await;
        assert_eq!(dead[0].header("idem-dead-may-have-run"), Some(&b"true"[..]));
    };
    consumer(broker.source().await).run(json(|_: String| ledger.book(0)), done).await.unwrap();
}

pub(crate) async fn a_retry_waits_for_the_delay_in_its_error(broker: &impl Broker) {
    broker.publish(&numbers(1)).await;
    let runs = RefCell::new(Vec::new());
    let handler = |_: Message| async {
        runs.borrow_mut().push(Instant::now());
        if runs.borrow().len() == 1 { Err(AppError::Failed) } else { Ok(()) }
    };
    let rules = app_rules().backoff(ms(1), ms(1)).retry_after(|_| Some(ms(800)));
    consumer(broker.source().await).rules(rules).run(handler, until(async || runs.borrow().len() > 1)).await.unwrap();
    let runs = runs.take();
    // The brokers' clocks count whole milliseconds.
    assert!(runs[1] - runs[0] >= ms(790), "{:?}", runs[1] - runs[0]);
}

pub(crate) async fn a_payment_that_timed_out_is_looked_up_after_its_wait(broker: &impl Broker) {
    broker.publish(&numbers(1)).await;
    let engine = Engine::builder(idem::MemoryStore::new()).policy(idem::Policy::new().lease(ms(300))).build().unwrap();
    let sent = RefCell::new(Vec::new());
    let looked_up = Cell::new(None);
    let handler = |_: Message| {
        let look_up = async || {
            looked_up.set(Some(Instant::now()));
            Ok(Some(()))
        };
        let time_out = async |_| {
            sent.borrow_mut().push(Instant::now());
            Err(AppError::Failed)
        };
        engine.operation("pay").key("k").at_most_once().recover(look_up).after(ms(700)).run(time_out)
    };
    let settled = until(async || looked_up.get().is_some());
    consumer(broker.source().await).run(handler, settled).await.unwrap();
    until(async || broker.backlog().await == 0).await;
    let [sent] = sent.take()[..] else { panic!("the payment was sent again") };
    assert!(looked_up.get().unwrap() - sent >= ms(1000));
    assert_eq!(broker.redrive(1).await, 0, "dead letters");
}
