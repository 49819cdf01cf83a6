//! Servers that cannot write: without memory, without enough replicas, or unable to save.

use std::fs;

use idem::metrics::{CALLS, STORE_ERRORS, UNRECORDED};
use idem::{Attempt, ErrorKind};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Monitor, RedisServer};

use crate::fault_support::{
    Counts, LONG_LEASE, MAX_WAIT, SHORT_LEASE, call, call_around, configure, crash, end_lease, engine_at, eventually,
    fails_after, lease_has_expired, record_of, result_of, set_full, store_error, until_it_runs,
};
use crate::support::{Runs, kind, pttl, server, value};

/// Asserts that replays, conflicts and mismatches still work while the server cannot write, and that new claims fail
/// with the given Redis error code until it can.
async fn assert_serves_reads(server: &RedisServer, code: &str, cannot_write: impl AsyncFn(bool)) {
    let engine = engine_at(&server.url(), LONG_LEASE);
    let runs = Runs::default();
    call(&engine, "kept", &runs).await.expect("executed");
    let owner = call_around(&engine, "running", &runs, async || {
        cannot_write(true).await;
        let stored = value(server, &record_of("kept"));
        let running = value(server, &record_of("running"));
        assert_eq!(call(&engine, "kept", &runs).await.expect("replayed"), result_of("kept"), "{code}");
        assert_eq!(kind(call(&engine, "running", &runs).await), ErrorKind::InFlight, "{code}");
        for key in ["kept", "running"] {
            let other = engine.operation("scenario").key(key).fingerprint("other").run(async |_| Ok(runs.add()));
            assert_eq!(kind(other.await), ErrorKind::Mismatch, "{code}");
        }
        let (error_kind, message) = store_error(call(&engine, "new", &runs).await);
        assert_eq!(error_kind, "unavailable");
        assert!(message.contains(&format!("the server refused: {code}")), "{message}");
        assert_eq!(runs.count(), 1);
        assert_eq!(value(server, &record_of("new")), None);
        assert_eq!((value(server, &record_of("kept")), value(server, &record_of("running"))), (stored, running));
        cannot_write(false).await;
    });
    let outcome = owner.await.expect("executed");
    assert!(outcome.is_recorded());
    call(&engine, "new", &runs).await.expect("executed");
    assert_eq!(runs.count(), 3);
}

#[tokio::test]
async fn a_full_redis_still_replays_stored_results() {
    let server = server();
    assert_serves_reads(&server, "OOM", async |full| set_full(&server, full)).await;
}

#[tokio::test]
async fn a_redis_with_too_few_replicas_still_replays_stored_results() {
    let server = server();
    let needs = async |replicas| configure(&server, "min-replicas-to-write", if replicas { "1" } else { "0" });
    assert_serves_reads(&server, "NOREPLICAS", needs).await;
}

#[tokio::test]
async fn a_redis_that_cannot_save_still_replays_stored_results() {
    let server = server();
    configure(&server, "save", "3600 1");
    let in_the_way = server.dir().join("dump.rdb");
    let saving_fails = async |fails| {
        if fails {
            fs::create_dir(&in_the_way).expect("a directory where the file would go");
        } else {
            fs::remove_dir(&in_the_way).expect("removed");
        }
        let status = if fails { "rdb_last_bgsave_status:err" } else { "rdb_last_bgsave_status:ok" };
        server.command(&["BGSAVE"]).expect("BGSAVE");
        eventually(status, || server.info("persistence").contains(status)).await;
    };
    assert_serves_reads(&server, "MISCONF", saving_fails).await;
}

fn set_writable(server: &RedisServer, is_writable: bool) {
    configure(server, "min-replicas-to-write", if is_writable { "0" } else { "1" });
}

/// The caller gets its value and learns that it is not recorded. The write continues in the background.
#[tokio::test]
async fn a_result_that_redis_cannot_store_is_returned_as_not_recorded() {
    let server = server();
    let engine = engine_at(&server.url(), SHORT_LEASE);
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let runs = Runs::default();
    let outlasts_its_lease = async || {
        set_writable(&server, false);
        // While the lease lasts, a write times out when it expires. The last try would have only a few milliseconds to
        // be refused, and would otherwise count as `ambiguous`.
        eventually("the lease expires", || Attempt::current().remaining().is_zero()).await;
    };
    let outcome = call_around(&engine, "k", &runs, outlasts_its_lease).await.expect("the body's result");
    assert!(!outcome.is_recorded() && !outcome.is_replayed());
    assert_eq!((*outcome, runs.count()), (1, 1));
    let counted = counts.take();
    assert_eq!(counted.sum(UNRECORDED, &[("operation", "scenario")]), 1, "{counted:?}");
    assert_eq!(counted.sum(STORE_ERRORS, &[("op", "complete")]), 1, "{counted:?}");
    assert_eq!(counted.sum(STORE_ERRORS, &[("op", "complete"), ("kind", "unavailable")]), 1, "{counted:?}");
    assert_eq!(counted.sum(CALLS, &[("outcome", "executed")]), 1, "{counted:?}");

    set_writable(&server, true);
    assert_eq!(engine.shutdown(MAX_WAIT).await, 0);
    let again = call_around(&engine_at(&server.url(), SHORT_LEASE), "k", &runs, async || {}).await.expect("replayed");
    assert_eq!((again.is_replayed(), runs.count()), (true, 1));
}

#[tokio::test]
async fn a_result_is_recorded_once_the_server_accepts_writes_again() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    let monitor = Monitor::start(&server).expect("a monitor");
    let runs = Runs::default();
    let completes = call_around(&engine, "k", &runs, async || set_writable(&server, false));
    let is_freed = async {
        let tries = || {
            let commands = monitor.client_commands().expect("the monitor");
            commands.iter().filter(|command| command.name() == "EVALSHA").count()
        };
        eventually("the completion is retried", || tries() > 2).await;
        set_writable(&server, true);
    };
    let (ended, ()) = tokio::join!(completes, is_freed);
    assert!(ended.expect("executed").is_recorded());
    let again = call_around(&engine, "k", &runs, async || {}).await.expect("replayed");
    assert!(again.is_replayed());
    assert_eq!(runs.count(), 1);
}

#[tokio::test]
async fn a_release_on_a_full_redis_keeps_the_key_bound_to_its_arguments() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    fails_after(&engine, "k", async || set_full(&server, true)).await;
    let (error_kind, message) = store_error(call(&engine, "k", &Runs::default()).await);
    assert_eq!(error_kind, "unavailable");
    assert!(message.contains("OOM"), "{message}");

    set_full(&server, false);
    let other = engine.operation("scenario").key("k").fingerprint(&200).run(async |_| Ok(()));
    assert_eq!(kind(other.await), ErrorKind::Mismatch);
    assert_eq!(until_it_runs(&engine, "k").await, (2, false));
}

#[tokio::test]
async fn a_release_on_a_full_redis_preserves_an_earlier_crash() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    crash(&engine, "k").await;
    end_lease(&server, &record_of("k"));
    fails_after(&engine, "k", async || {
        assert!(!lease_has_expired(&server, "k"));
        set_full(&server, true);
    })
    .await;
    let left = value(&server, &record_of("k")).expect("the record stays");
    assert!(left.starts_with(b"1R"), "{}", String::from_utf8_lossy(&left));
    assert!(pttl(&server, &record_of("k")) > 0);

    set_full(&server, false);
    assert_eq!(until_it_runs(&engine, "k").await, (3, true));
}
