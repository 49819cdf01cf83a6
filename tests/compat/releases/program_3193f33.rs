//! A program written for 3193f33. It names the public paths that this release added, and implements its new traits.

#![allow(unused_imports, deprecated, reason = "naming a released path is the check")]

use std::future::{Ready, ready};
use std::sync::Mutex;
use std::time::Duration;

use idem::call::Resolving;
use idem::http::{IdempotencyLayer, Problem, parse_key};
use idem::postgres::{Adapter, PostgresError, PostgresStore, impl_transaction};
use idem::preflight::{Fault, Grade, Preflight};
use idem::queue::outbox::{Relay, SCHEMA, enqueue};
use idem::queue::{
    Consumer, Delivery, Disposition, Handler, HandlerError, History, Json, Message, Publisher, QueueError, Reason,
    RedisStreams, RedisStreamsPublisher, Rules, Source, json,
};
use idem::redis::{BasicAuth, RedisCause, RedisResult, RedisStoreBuilder, StreamingCredentialsProvider};
use idem::store::protocol::{Confirm, ConfirmReply, Written};
use idem::store::record::Kept;
use idem::store::{RecordStore, Store, StoreError, Transaction};
use idem::testing::{
    BufferedBody, Duplicate, DuplicateCounts, DuplicateLayer, Failure, Faults, FaultyStore, Simulation, StoreFault,
    StoreRequest, crash_point,
};
use idem::{
    Durability, Engine, EngineBuilder, Error, ErrorKind, Fallback, MemoryStore, Outcome, Policy, RedisStore, metrics,
};
use redis::aio::MultiplexedConnection;
use tokio::sync::Notify;

/// Names associated functions, constants and variants.
macro_rules! items {
    ($($type:ty: $($item:ident)*;)*) => { const _: fn() = || { $($(let _ = <$type>::$item;)*)* }; };
}

items! {
    Confirm: new matches;
    ConfirmReply: Durable NotYet Changed;
    Consumer<&Queue, Error>: new concurrency rules pause_after retry_budget shutdown_timeout;
    Disposition: Ack Retry DeadLetter Stop;
    DuplicateLayer: new share counts;
    Durability: Acknowledged timeout default;
    Engine: transactions_only preflight preflight_for;
    EngineBuilder: fallback;
    ErrorKind: NotDurable;
    Fallback: new before_tx first_release;
    Fault: FullMemory ServerCrash HostCrash Failover ALL as_str;
    Faults: once always clear injected;
    FaultyStore<MemoryStore>: new faults;
    Grade: Survives Unknown Loses as_str;
    History: parse default to_string;
    IdempotencyLayer: compare_nothing cancel_on_disconnect keep_current_engine for_axum;
    Kept: decompressed;
    MemoryStore: check_ready apply_timeout;
    Message: header default;
    Outcome<u8>: is_durable;
    Policy: compress_above durability claim_durability result_durability;
    PostgresError: find sqlstate;
    Preflight: new grade reason warnings require;
    Problem: code status title detail is_retryable may_have_run retry_after cause documented_at;
    QueueError: Config Client Engine ShutdownTimeout;
    Reason: HEADER_PREFIX code may_have_run headers;
    RedisStore: record supports confirm preflight;
    RedisStoreBuilder: tcp_keepalive;
    RedisStreams<MultiplexedConnection>: new visibility_timeout redrive start extend extend_interval close;
    RedisStreamsPublisher<MultiplexedConnection>: new is_closed;
    Relay<Queue>: new poll_interval;
    Resolving<'_>: durability;
    Rules<Error>: new max_failures max_age backoff permanent transient;
    StoreError: Config;
    StoreFault: Fail Delay LoseReply LoseRecord;
    StoreRequest: Any Claim Renew Complete Release Confirm Resolve Inspect List;
    Written: Claim Result Unknown;
}

/// Fields, and the generic items that the fixtures' calls do not use.
const _: fn(&Engine, Duration, sqlx::PgPool, RedisCause) = |engine, timeout, pool, cause| {
    let _ = |Confirm { identity, fence, written, level, .. }| (identity, fence, written, level);
    let _ = |DuplicateCounts { eligible, duplicated, diverged, skipped, .. }| [eligible, duplicated, diverged, skipped];
    let _ = (Durability::Replicated { replicas: 1, timeout }, Durability::Fsynced { timeout });
    let _ = (matches!(cause, RedisCause::Setup { .. }), engine.unresolved_stream("pay", timeout), parse_key(["key"]));
    let _ = Fallback::new().operation("pay").renamed("pay", "charge").store(MemoryStore::new());
    let _ = (PostgresStore::with_pool(pool), QueueError::client("cause"), DuplicateLayer::new().when(|_| true));
    let _ = RedisStoreBuilder::from_seeds([""])
        .map(|it| it.root_certificates("").client_certificate("", "").tls_server_name(""));
    let layer = IdempotencyLayer::shared(engine).validate_key(str::is_ascii).omit_headers(|_| true);
    let _ = layer.render_errors(|problem, _| axum::http::Response::new(problem.title().to_owned()));
    Preflight::new().report(Fault::Failover, Grade::Loses, "reason");
    Preflight::new().warn("warning");
    let simulation = Simulation::new(Engine::clone).engine(|builder| builder);
    let _: Result<usize, Failure> = simulation.crash_at_every_await(async |_| crash_point("a").await, async |_, ()| ());
    let _: Result<u8, Failure> = simulation.duplicates(1, &[1], async |_, _| (), async |_| 1);
};

fn _credentials(
    builder: RedisStoreBuilder,
    provider: impl StreamingCredentialsProvider + 'static,
) -> RedisStoreBuilder {
    builder.credentials_provider(provider)
}

struct Disconnected;

impl Adapter<Self> for Disconnected {
    async fn execute(&mut self, _: &str) -> Result<(), PostgresError> {
        Err(PostgresError::new(Some("08006"), "disconnected"))
    }

    async fn query(&mut self, sql: &'static str, _: &[&[u8]]) -> Result<Vec<Vec<u8>>, PostgresError> {
        self.execute(sql).await.map(|()| Vec::new())
    }
}

impl_transaction!(Disconnected, Disconnected);

#[tokio::test]
async fn a_custom_adapter_reports_its_error() {
    let call = Engine::transactions_only().build().unwrap().operation("book").key("k");
    let error = call.run_in(&mut Disconnected, async |_, _| Ok::<_, Error>(())).await.unwrap_err();
    assert_eq!(PostgresError::find(&error).and_then(PostgresError::sqlstate), Some("08006"));
}

#[derive(Default)]
struct Queue {
    ready: Mutex<Vec<Message>>,
    dead: Mutex<Vec<&'static str>>,
    acked: Notify,
}

impl Publisher for Queue {
    async fn publish(&self, _: &str, messages: &[Message]) -> Result<(), QueueError> {
        self.ready.lock().unwrap().extend_from_slice(messages);
        Ok(())
    }
}

impl Source for &Queue {
    type Receipt = ();

    fn name(&self) -> &str {
        "queue"
    }

    async fn receive(&self, _: usize) -> Result<Vec<Delivery<()>>, QueueError> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        Ok(Vec::from_iter(self.ready.lock().unwrap().pop().map(|it| Delivery::new(it, History::default(), ()))))
    }

    async fn ack(&self, Delivery { receipt: (), .. }: &Delivery<()>) -> Result<(), QueueError> {
        self.acked.notify_one();
        Ok(())
    }

    async fn retry(&self, delivery: &Delivery<()>, _: Duration) -> Result<(), QueueError> {
        self.publish("queue", std::slice::from_ref(&delivery.message)).await
    }

    async fn dead_letter(&self, _: &Delivery<()>, reason: &Reason) -> Result<(), QueueError> {
        self.dead.lock().unwrap().push(reason.code());
        Ok(())
    }
}

struct Utf8;

impl Handler for Utf8 {
    type Output = usize;
    type Error = Error;
    type Future = Ready<Result<usize, Error>>;

    fn handle(&mut self, message: &Message) -> Result<Self::Future, Reason> {
        Ok(ready(Ok(str::from_utf8(&message.payload).map_err(Reason::unparsable)?.len())))
    }
}

#[tokio::test(start_paused = true)]
async fn implementations_of_the_queue_traits_work() {
    let queue = Queue::default();
    for payload in [b'a', 0xff] {
        queue.publish("queue", &[Message::new(vec![payload])]).await.unwrap();
        Consumer::new(&queue).run(Utf8, queue.acked.notified()).await.unwrap();
    }
    assert_eq!(*queue.dead.lock().unwrap(), ["unparsable"]);
}

#[test]
fn metrics_keep_their_names_and_labels() {
    for (constant, name, labels) in [
        (metrics::NOT_DURABLE, "idem_not_durable_total", "operation op"),
        (metrics::QUEUE_MESSAGES, "idem_queue_messages_total", "queue disposition"),
        (metrics::QUEUE_DEAD_LETTERS, "idem_queue_dead_letters_total", "queue reason"),
        (metrics::QUEUE_PAUSED, "idem_queue_paused", "queue"),
        (metrics::OUTBOX_OLDEST_SECONDS, "idem_outbox_oldest_seconds", ""),
    ] {
        let metric = metrics::ALL.iter().find(|metric| metric.name == name).expect(name);
        assert_eq!((constant, metric.labels.join(" ").as_str()), (name, labels));
    }
}
