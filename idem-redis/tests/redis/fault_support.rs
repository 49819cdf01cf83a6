//! Helpers for fault tests: engines for any URL, calls, server faults, metric counters and error texts.

use std::error::Error as StdError;
use std::fmt;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use deadpool_redis::{Config, Runtime};
use idem::{Attempt, Engine, EngineBuilder, Error, ErrorKind, Policy, RedisStore};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use test_support::{Command, Monitor, RedisServer, Reply, expect_within};
use tokio::sync::Notify;

use crate::support::{Runs, patient, pttl, value};

/// The engine's default store timeout.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);
/// The extra delay that timing assertions allow for a busy machine.
pub(crate) const SLACK: Duration = Duration::from_secs(2);
/// The longest that a test waits for an expected event.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(20);
/// Short enough to be waited for, and long enough to be renewed in time on a busy machine.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(1);
/// Never expires during a test, so a key that becomes free must have been freed in another way.
pub(crate) const LONG_LEASE: Duration = Duration::from_mins(1);

/// Starts building an engine for `url`, which either tries the fast claim (`SET`) first or uses only scripts.
pub(crate) fn builder_at(url: &str, fast_claim: bool) -> EngineBuilder {
    let pool = Config::from_url(url).create_pool(Some(Runtime::Tokio1)).expect("a pool");
    let builder = RedisStore::builder(pool);
    let builder = if fast_claim { builder } else { builder.scripts_only() };
    patient(builder.build().expect("a store"))
}

pub(crate) fn engine_at(url: &str, lease: Duration) -> Engine {
    let policy = Policy::new().lease(lease).retention(Duration::from_mins(1));
    builder_at(url, true).policy(policy).build().expect("a valid policy")
}

/// Like [`engine_at`], for tests that wait for the store timeout.
pub(crate) fn impatient_at(url: &str, lease: Duration) -> Engine {
    let policy = Policy::new().lease(lease).retention(Duration::from_mins(1));
    builder_at(url, true).store_timeout(DEFAULT_TIMEOUT).policy(policy).build().expect("a valid policy")
}

/// Makes a call whose result contains its key, so that a reply that reaches the wrong call is detected.
pub(crate) async fn call(engine: &Engine, key: &str, runs: &Runs) -> Result<String, Error> {
    let operation = engine.operation("scenario").key(key).fingerprint(&());
    operation
        .run(async |_| {
            runs.add();
            Ok(result_of(key))
        })
        .await
}

pub(crate) fn result_of(key: &str) -> String {
    format!("result of {key}")
}

/// Returns the Redis key of [`call`]'s record, for a `key` that needs no escaping.
pub(crate) fn record_of(key: &str) -> String {
    format!("idem:{{scenario::{key}}}")
}

/// Makes a call whose body awaits `meanwhile`, and then returns the run count.
pub(crate) async fn call_around(
    engine: &Engine,
    key: &str,
    runs: &Runs,
    meanwhile: impl AsyncFnOnce(),
) -> Result<idem::Outcome<u32>, Error> {
    let operation = engine.operation("scenario").key(key).fingerprint(&());
    operation
        .run(async |_| {
            meanwhile().await;
            Ok(runs.add().into())
        })
        .await
}

/// Drops a call while its body runs, as happens when a client disconnects.
pub(crate) async fn crash(engine: &Engine, key: &str) {
    let begun = Notify::new();
    let runs = Runs::default();
    let hangs = call_around(engine, key, &runs, async || {
        begun.notify_one();
        std::future::pending::<()>().await;
    });
    tokio::select! {
        ended = hangs => panic!("not in flight: {ended:?}"),
        () = begun.notified() => {}
    }
}

/// Retries after conflicts until the body runs, and returns the attempt's number and whether it was a takeover.
pub(crate) async fn until_it_runs(engine: &Engine, key: &str) -> (u32, bool) {
    let began = Instant::now();
    loop {
        let operation = engine.operation("scenario").key(key).fingerprint(&());
        match operation.run(async |now| Ok::<_, Error>((now.number(), now.is_takeover()))).await {
            Ok(attempt) => return attempt,
            Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight, "{}", error_text(&error)),
        }
        assert!(began.elapsed() < MAX_WAIT, "{key} stays in flight");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Makes a call whose body fails after `meanwhile`, and asserts that it returns the body's error.
pub(crate) async fn fails_after(engine: &Engine, key: &str, meanwhile: impl AsyncFnOnce()) {
    let operation = engine.operation("scenario").key(key).fingerprint(&());
    let failed = operation.run(async |_| {
        meanwhile().await;
        Err::<u32, Box<dyn StdError>>("its own error".into())
    });
    assert_eq!(failed.await.expect_err("failed").to_string(), "its own error");
}

/// Counts the writes of a finished record of `key`, for tests in which its claim is never taken over.
pub(crate) fn times_completed(monitor: &Monitor, key: &str) -> usize {
    let record = record_of(key);
    let completes = |command: &&Command| {
        command.name() == "SET" && command.word(1).as_ref() == Some(&record) && command.words()[2].starts_with(b"1C")
    };
    // `MONITOR` also shows a `SET … IFEQ` that wrote nothing, and only the first one can find the claim.
    let wrote = |(nth, command): &(usize, &Command)| *nth == 0 || command.word(3).as_deref() != Some("IFEQ");
    monitor.all_commands().expect("the monitor").iter().filter(completes).enumerate().filter(wrote).count()
}

/// Returns whether the lease on `key` has expired, by the server's clock.
pub(crate) fn lease_has_expired(server: &RedisServer, key: &str) -> bool {
    let record = record_of(key);
    pttl(server, &record) <= floor_of(server, &record)
}

/// Expires the lease in `record` by shortening its TTL.
pub(crate) fn end_lease(server: &RedisServer, record: &str) {
    let floor = floor_of(server, record).to_string();
    assert_eq!(server.command(&["PEXPIRE", record, &floor]).expect("PEXPIRE"), Reply::Int(1));
}

fn floor_of(server: &RedisServer, record: &str) -> i64 {
    let raw = value(server, record).expect("a record");
    std::str::from_utf8(&raw[62..75]).expect("digits").parse().expect("a number")
}

/// Opens the engine's connections for calls and for renewals.
pub(crate) async fn warm(engine: &Engine) {
    let policy = Policy::new().lease(SHORT_LEASE);
    let operation = engine.operation("warm").policy(policy).key("k").fingerprint(&());
    let renewed = async |_| {
        until_renewed().await;
        Ok::<_, Error>(())
    };
    operation.run(renewed).await.expect("executed");
}

/// Asserts that calls succeed soon after the server has recovered. The first ones may still fail as unavailable.
pub(crate) async fn works_again(engine: &Engine, key: &str, runs: &Runs) {
    let mut slept = Duration::ZERO;
    loop {
        match call(engine, key, runs).await {
            Ok(value) => break assert_eq!(value, result_of(key)),
            failed => assert_eq!(store_error(failed).0, "unavailable"),
        }
        slept += Duration::from_millis(10);
        assert!(slept < SLACK, "{key} still fails");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits inside a body until its remaining lease increases, which only a renewal can cause.
pub(crate) async fn until_renewed() {
    let attempt = Attempt::current();
    let mut left = attempt.remaining();
    let grows = || {
        let before = std::mem::replace(&mut left, attempt.remaining());
        left > before
    };
    eventually("a renewal", grows).await;
}

/// Waits for a condition without blocking the runtime.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < MAX_WAIT, "not within {MAX_WAIT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the `Display` and `Debug` output of the error and all its sources.
pub(crate) fn error_text(error: &Error) -> String {
    let first: &dyn StdError = error;
    let chain = std::iter::successors(Some(first), |&error| error.source());
    chain.map(|error| format!("{error}\n{error:?}")).collect::<Vec<_>>().join("\n")
}

/// Asserts that `result` is a retryable store error, and returns its kind and full text.
pub(crate) fn store_error<T: fmt::Debug>(result: Result<T, Error>) -> (&'static str, String) {
    let error = result.expect_err("a store error");
    let ErrorKind::Store(kind) = error.kind() else { panic!("{error:?}") };
    assert!(error.is_retryable() && !error.may_have_run() && error.retry_after().is_some());
    (kind.as_str(), error_text(&error))
}

/// Reads the counters of a thread-local recorder, so it works only on a current-thread runtime.
pub(crate) struct Counts(Snapshotter);

/// The counters that have grown since the previous snapshot, with their increments.
pub(crate) struct Counted(Vec<(metrics::Key, u64)>);

impl Counts {
    pub(crate) fn of(recorder: &DebuggingRecorder) -> Self {
        Self(recorder.snapshotter())
    }

    pub(crate) fn take(&self) -> Counted {
        let all = self.0.snapshot().into_vec().into_iter();
        Counted(
            all.filter_map(|(key, _, _, value)| match value {
                DebugValue::Counter(count @ 1..) => Some((key.into_parts().1, count)),
                _ => None,
            })
            .collect(),
        )
    }
}

impl Counted {
    /// Sums the series of `name` that have all of `labels`.
    pub(crate) fn sum(&self, name: &str, labels: &[(&str, &str)]) -> u64 {
        let has = |key: &metrics::Key, (label, value)| key.labels().any(|l| (l.key(), l.value()) == (label, value));
        let fits = |key: &metrics::Key| key.name() == name && labels.iter().all(|label| has(key, *label));
        self.0.iter().filter(|(key, _)| fits(key)).map(|(_, count)| count).sum()
    }
}

/// Shows each series on its own line.
impl fmt::Debug for Counted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(key, count)| write!(f, "\n{key}: {count}"))
    }
}

/// Makes `server` a replica of the returned listener, which never replies.
pub(crate) fn demote(server: &RedisServer) -> TcpListener {
    let primary = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = primary.local_addr().expect("an address").port();
    server.accepts(&["REPLICAOF", "127.0.0.1", &port.to_string()]).expect("REPLICAOF");
    primary
}

/// Puts the server over its `maxmemory`, or removes the limit.
pub(crate) fn set_full(server: &RedisServer, full: bool) {
    configure(server, "maxmemory", if full { "1" } else { "0" });
}

pub(crate) fn configure(server: &RedisServer, name: &str, value: &str) {
    let set = server.command(&["CONFIG", "SET", name, value]).expect("CONFIG SET");
    assert_eq!(set, Reply::Simple("OK".into()));
}

/// Starts a single-node cluster, which is down until its slots are assigned.
pub(crate) fn cluster_without_slots() -> RedisServer {
    RedisServer::builder().option("cluster-enabled", "yes").start().expect("a private redis-server")
}

/// Assigns all slots to the node, and waits until it serves them.
pub(crate) fn assign_all_slots(server: &RedisServer) {
    let slots: Vec<String> = (0..16_384).map(|slot| slot.to_string()).collect();
    let words: Vec<&str> = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str)).collect();
    server.command(&words).expect("CLUSTER ADDSLOTS");
    let state = || server.command(&["CLUSTER", "INFO"]).expect("CLUSTER INFO").text().expect("a text");
    expect_within(MAX_WAIT, || state().contains("cluster_state:ok"));
}
