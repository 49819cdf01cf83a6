//! Leases and retentions as the server sees them.

use std::time::Duration;

use idem::{Engine, Error, ErrorKind, Policy, RedisStore};
use test_support::Monitor;

use crate::lease_support::job;
use crate::support::{Runs, engine_with, kind, pool, pttl, server};

/// Returns the TTLs that the server sets for a claim and for its result. `PTTL` would depend on how soon it is sent.
async fn ttls(policy: Policy) -> [u64; 2] {
    let server = server();
    let monitor = Monitor::start(&server).expect("a monitor");
    job(&engine_with(&server, policy)).run(async |_| Ok::<_, Error>(())).await.expect("executed");
    let commands = monitor.all_commands().expect("the monitor");
    [b"1I", b"1C"].map(|state| {
        let write = commands.iter().rfind(|command| command.name() == "SET" && command.words()[2].starts_with(state));
        let write = write.expect("a write");
        let option = write.words().iter().position(|word| word == b"PX").expect("a TTL in milliseconds");
        write.word(option + 1).and_then(|millis| millis.parse().ok()).expect("a number")
    })
}

#[tokio::test]
async fn short_durations_are_honoured_to_the_millisecond() {
    // A claim's record lasts for the retention, but for at least two leases.
    for (lease, retention, claim) in [(5001, 250, 10_002), (5001, 1500, 10_002), (5001, 10_251, 10_251)] {
        let policy = Policy::new().lease(Duration::from_millis(lease)).retention(Duration::from_millis(retention));
        assert_eq!(ttls(policy).await, [claim, retention]);
    }
}

/// A retention of a millisecond or less must not be rounded down to zero.
#[tokio::test]
async fn a_retention_of_a_millisecond_expires_and_the_next_call_runs() {
    let server = server();
    for (key, retention) in [("nano", Duration::from_nanos(1)), ("milli", Duration::from_millis(1))] {
        let engine = engine_with(&server, Policy::new().retention(retention));
        let runs = Runs::default();
        let call = || {
            let call = engine.operation("time").key(key).fingerprint(&());
            call.run(async |_| Ok::<_, Error>(runs.add()))
        };
        assert_eq!(call().await.unwrap(), 1);
        test_support::expect_within(Duration::from_secs(5), || pttl(&server, &format!("idem:{{time::{key}}}")) == -2);
        assert_eq!(call().await.unwrap(), 2);
    }
}

/// An invalid policy fails when the engine is built, or before the call sends anything.
#[tokio::test]
async fn out_of_range_durations_are_configuration_errors() {
    let server = server();
    let impossible = [
        Policy::new().lease(Duration::ZERO),
        Policy::new().retention(Duration::ZERO),
        Policy::new().lease(Duration::MAX),
        Policy::new().retention(Duration::MAX),
        Policy::new().retention(Duration::from_secs(u64::MAX)),
        Policy::new().retention(Duration::from_millis(i64::MAX.unsigned_abs())),
    ];
    let engine = engine_with(&server, Policy::new());
    for policy in impossible {
        let built = Engine::builder(RedisStore::new(pool(&server, 1))).policy(policy).build();
        built.expect_err("an invalid policy");
        let runs = Runs::default();
        let call = engine.operation("time").policy(policy).key("k").fingerprint(&());
        assert_eq!(kind(call.run(async |_| Ok::<_, Error>(runs.add())).await), ErrorKind::Config);
        assert_eq!(runs.count(), 0);
    }
}

/// The longest durations that are accepted work on the server.
#[tokio::test]
async fn the_maximum_retention_sets_the_ttl_and_replays() {
    let server = server();
    let longest = Policy::new().lease(Policy::MAX_DURATION).retention(Policy::MAX_DURATION);
    let engine = engine_with(&server, longest);
    let runs = Runs::default();
    for _ in 0..2 {
        let call = engine.operation("time").key("long").fingerprint(&());
        assert_eq!(call.run(async |_| Ok::<_, Error>(runs.add())).await.unwrap(), 1);
    }
    let left = pttl(&server, "idem:{time::long}");
    let ten_years = i64::try_from(Policy::MAX_DURATION.as_millis()).unwrap();
    assert!((ten_years - 60_000..=ten_years).contains(&left), "{left}");
}
