//! Helpers for lease tests: an engine behind a fault-injecting proxy, takeovers, and queries of a lease's state.

use std::time::Duration;

use idem::call::Call;
use idem::{Attempt, Engine, Error, ErrorKind, Outcome, Policy};
use test_support::{Direction, Monitor, Proxy, RedisServer, Reply};

use crate::fault_support::builder_at;
use crate::support::{LEASE, STORE_TIMEOUT};

/// The Redis key of [`job`]'s record.
pub(crate) const KEY: &str = "idem:{job::k}";

/// Short leases, long retention.
pub(crate) const fn short() -> Policy {
    Policy::new().lease(LEASE).retention(Duration::from_mins(1))
}

/// Short leases that are never renewed, and bodies that are never cancelled.
pub(crate) const fn unrenewed() -> Policy {
    short().max_run(Duration::from_millis(1)).never_cancel()
}

pub(crate) fn job(engine: &Engine) -> Call {
    engine.operation("job").key("k").fingerprint(&())
}

/// A call of [`job`] that is dropped while its body runs.
pub(crate) async fn crash_job(engine: &Engine) {
    drop_in_body(job(engine)).await;
}

pub(crate) async fn drop_in_body(call: Call) {
    let (began, begins) = tokio::sync::oneshot::channel();
    let call = call.run(async |_| {
        began.send(()).expect("the receiver is alive");
        std::future::pending::<Result<u32, Error>>().await
    });
    tokio::select! {
        _ = call => unreachable!("the body never returns"),
        signal = begins => signal.expect("the body started"),
    }
}

/// An engine that reaches the server through a fault-injecting proxy.
pub(crate) struct Proxied {
    pub(crate) engine: Engine,
    pub(crate) proxy: Proxy,
}

impl Proxied {
    pub(crate) fn new(server: &RedisServer, policy: Policy) -> Self {
        Self::with_timeout(server, policy, STORE_TIMEOUT)
    }

    pub(crate) fn with_timeout(server: &RedisServer, policy: Policy, store_timeout: Duration) -> Self {
        let proxy = Proxy::start(server.port()).expect("a proxy");
        let builder = builder_at(&proxy.url(), true).policy(policy).store_timeout(store_timeout);
        Self { engine: builder.build().expect("a valid policy"), proxy }
    }

    /// Silently drops all traffic in both directions.
    pub(crate) fn partition(&self) {
        self.proxy.black_hole(Direction::ToServer, true);
        self.proxy.black_hole(Direction::ToClient, true);
    }

    /// Lets new connections through. Existing ones are reset, because TCP never loses bytes in mid-stream.
    pub(crate) fn heal(&self) {
        self.proxy.refuse(true);
        self.proxy.cut();
        self.proxy.black_hole(Direction::ToServer, false);
        self.proxy.black_hole(Direction::ToClient, false);
        self.proxy.refuse(false);
    }

    /// Resets existing connections and refuses new ones.
    pub(crate) fn disconnect(&self) {
        self.proxy.refuse(true);
        self.proxy.cut();
    }
}

/// Retries [`job`] until its body runs, and completes with `value`.
pub(crate) async fn retry_job(engine: &Engine, value: u32) -> Attempt {
    loop {
        match try_job(engine, value).await {
            Ok(attempt) => return attempt,
            Err(left) => tokio::time::sleep(left.min(Duration::from_millis(10))).await,
        }
    }
}

/// Like [`retry_job`], but expires the lease early without its owner knowing, as a jump of the server's clock would.
pub(crate) async fn force_takeover(server: &RedisServer, engine: &Engine, value: u32) -> Attempt {
    loop {
        let floor = floor(&crate::support::value(server, KEY).expect("a record")).to_string();
        server.command(&["PEXPIRE", KEY, &floor]).expect("PEXPIRE");
        // Retry if the owner has renewed the lease in the meantime.
        if let Ok(attempt) = try_job(engine, value).await {
            return attempt;
        }
    }
}

/// Makes one call, and returns its attempt, or the retry delay after a conflict.
async fn try_job(engine: &Engine, value: u32) -> Result<Attempt, Duration> {
    let mut ran = None;
    let call = job(engine).run(async |attempt| {
        ran = Some(attempt);
        Ok::<_, Error>(value)
    });
    match call.await {
        Ok(_) => Ok(ran.expect("the body ran, since no result was stored")),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::InFlight);
            Err(error.retry_after().expect("a retry delay"))
        }
    }
}

/// Sends a duplicate, asserts that it is replayed, and returns the stored result.
pub(crate) async fn replayed(engine: &Engine) -> u32 {
    let duplicate = job(engine).run(async |_| -> Result<Outcome<u32>, Error> { panic!("the body ran again") });
    let outcome = duplicate.await.expect("a replay");
    assert!(outcome.is_replayed());
    outcome.into_inner()
}

/// Returns the record's floor, which is the TTL in milliseconds at which its lease expires.
fn floor(record: &[u8]) -> i64 {
    std::str::from_utf8(&record[62..75]).ok().and_then(|digits| digits.parse().ok()).expect("a record in flight")
}

/// Returns the milliseconds that remain of the lease on `key`, or `None` if the record is not in flight.
pub(crate) fn lease_left(server: &RedisServer, key: &str) -> Option<i64> {
    let script = "return {redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])}";
    match server.command(&["EVAL", script, "1", key]).expect("EVAL") {
        Reply::Array(seen) => match &seen[..] {
            [Reply::Bulk(Some(record)), Reply::Int(ttl)] if record.starts_with(b"1I") => Some(ttl - floor(record)),
            _ => None,
        },
        other => panic!("{other:?}"),
    }
}

/// Asserts that a claim on `key`, if there is one, expires within `lease` and the record format's margin of 2 ms.
#[track_caller]
pub(crate) fn assert_expires_within(server: &RedisServer, key: &str, lease: Duration) {
    let left = Duration::from_millis(lease_left(server, key).unwrap_or(0).try_into().unwrap_or(0));
    assert!(left <= lease + Duration::from_millis(2), "{left:?}");
}

/// Counts the renewals that the server has received since the monitor started.
pub(crate) fn renewals(monitor: &Monitor) -> usize {
    let commands = monitor.client_commands().expect("the monitor");
    // Only `renew.lua` takes both an in-flight record and a flag.
    let is_renewal = |command: &&test_support::Command| {
        command.word(4).is_some_and(|record| record.starts_with("1I"))
            && command.word(6).is_some_and(|restore| restore == "0" || restore == "1")
    };
    commands.iter().filter(is_renewal).count()
}
