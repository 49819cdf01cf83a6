//! Corrupt records, foreign values and records of a newer release never run a body, and are never overwritten.

use std::cell::Cell;

use idem::metrics::{LEASES_LOST, UNRECORDED};
use idem::{Error, ErrorKind, Outcome, RedisStore};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Command, Monitor, RedisServer, Reply};

use crate::fault_support::{
    Counts, LONG_LEASE, SHORT_LEASE, builder_at, call, call_around, crash, end_lease, engine_at, error_text,
    eventually, fails_after, record_of,
};
use crate::support::{Runs, patient, pool, pttl, server};

/// Value and type, as the server would write them to disk.
fn dump(server: &RedisServer, key: &str) -> Option<Vec<u8>> {
    match server.command(&["DUMP", &record_of(key)]).expect("DUMP") {
        Reply::Bulk(dump) => dump,
        other => panic!("no dump: {other:?}"),
    }
}

/// Overwrites one byte of a record's header, and preserves its TTL.
fn overwrite(server: &RedisServer, key: &str, at: &str, letter: &str) {
    let length = server.command(&["SETRANGE", &record_of(key), at, letter]).expect("SETRANGE").int();
    assert!(length.is_some_and(|length| length >= 40), "no record of {key}");
}

/// Asserts that calls with `key` fail with `Corrupt` for the reason `why`, and leave the record unchanged. Covers the
/// fast claim and the scripted claim, each with two sets of arguments.
async fn assert_corrupt(server: &RedisServer, key: &str, why: &str) {
    let before = (dump(server, key), pttl(server, &record_of(key)) < 0);
    let runs = Runs::default();
    for fast_claim in [true, false] {
        let engine = builder_at(&server.url(), fast_claim).build().expect("a valid policy");
        for arguments in [None, Some("other")] {
            let operation = engine.operation("scenario").key(key).fingerprint(&arguments);
            let error = operation.run(async |_| Ok::<_, Error>(runs.add())).await.expect_err(why);
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{}", error_text(&error));
            assert!(error.may_have_run() && !error.is_retryable());
            assert!(error_text(&error).contains(why), "{}", error_text(&error));
        }
    }
    assert_eq!(runs.count(), 0);
    assert_eq!((dump(server, key), pttl(server, &record_of(key)) < 0), before);
}

/// The results and metrics of two calls whose record was replaced. One returns at once, and one after a renewal.
struct Replaced {
    at_once: Result<Outcome<u32>, Error>,
    renewed: Result<Outcome<u32>, Error>,
    unrecorded: u64,
    lost: u64,
}

/// Applies `replace` to the records of running calls, and asserts that no call overwrites the replacement.
async fn replaced(server: &RedisServer, replace: impl Fn(&str)) -> Replaced {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let engine = engine_at(&server.url(), SHORT_LEASE);
    let monitor = Monitor::start(server).expect("a monitor");
    let left = Cell::new(None);
    let unchanged = |key: &str| assert_eq!(dump(server, key), left.take(), "{key}");
    let corrupt = |key: &str| {
        replace(key);
        left.set(dump(server, key));
    };
    let runs = Runs::default();
    let at_once = call_around(&engine, "at-once", &runs, async || corrupt("at-once")).await;
    unchanged("at-once");
    let renewed = call_around(&engine, "renewed", &runs, async || {
        corrupt("renewed");
        let record = record_of("renewed");
        let names = |command: &Command| command.word(3).as_ref() == Some(&record);
        let is_renewed = || monitor.client_commands().expect("the monitor").iter().any(names);
        eventually("a renewal", is_renewed).await;
    });
    let renewed = renewed.await;
    unchanged("renewed");
    let counted = counts.take();
    fails_after(&engine, "failed", async || corrupt("failed")).await;
    unchanged("failed");
    Replaced { at_once, renewed, unrecorded: counted.sum(UNRECORDED, &[]), lost: counted.sum(LEASES_LOST, &[]) }
}

/// This holds even after its lease would have expired.
#[tokio::test]
async fn a_claim_that_never_expires_is_corrupt_and_never_taken_over() {
    let server = server();
    crash(&engine_at(&server.url(), SHORT_LEASE), "k").await;
    server.command(&["PERSIST", &record_of("k")]).expect("PERSIST");
    for _ in 0..2 {
        assert_eq!(pttl(&server, &record_of("k")), -1);
        // Use the crashed call's arguments, because a mismatch is detected without reading the lease.
        for fast_claim in [true, false] {
            let engine = builder_at(&server.url(), fast_claim).build().expect("a valid policy");
            let runs = Runs::default();
            let error = call(&engine, "k", &runs).await.expect_err("corrupt");
            assert_eq!(error.kind(), ErrorKind::Corrupt);
            assert!(error_text(&error).contains("the record has no expiry"), "{}", error_text(&error));
            assert_eq!(runs.count(), 0);
        }
        tokio::time::sleep(SHORT_LEASE).await;
    }
}

#[tokio::test]
async fn a_foreign_value_is_corrupt_and_left_alone() {
    let server = server();
    let foreign: [(&str, &[&str]); 5] = [
        ("the stored value is not a readable record", &["SET", ""]),
        ("the stored value is not a readable record", &["SET", "hello"]),
        ("the stored value has a foreign type", &["RPUSH", "x"]),
        ("the stored value has a foreign type", &["HSET", "field", "x"]),
        ("the stored value has a foreign type", &["SADD", "x"]),
    ];
    for (why, command) in foreign {
        let put = |key: &str| {
            let record = record_of(key);
            server.command(&["DEL", &record]).expect("DEL");
            let words = [&command[..1], &[&record], &command[1..]].concat();
            assert!(!matches!(server.command(&words), Ok(Reply::Error(_)) | Err(_)), "{words:?}");
        };
        put("k");
        assert_corrupt(&server, "k", why).await;

        let Replaced { at_once, renewed, unrecorded, lost } = replaced(&server, put).await;
        for ended in [at_once, renewed] {
            let outcome = ended.expect("the body's result");
            assert!(!outcome.is_recorded());
        }
        assert_eq!((unrecorded, lost), (2, 0), "{command:?}");
        server.command(&["FLUSHALL"]).expect("FLUSHALL");
    }
}

/// Only a newer release can have written the record, so the running call must have been taken over.
#[tokio::test]
async fn an_unknown_record_version_is_corrupt_for_a_claim_and_lease_lost_for_an_owner() {
    let server = server();
    let newer = |key: &str| {
        overwrite(&server, key, "0", "2");
    };
    let engine = engine_at(&server.url(), LONG_LEASE);
    call(&engine, "finished", &Runs::default()).await.expect("executed");
    fails_after(&engine, "released", async || {}).await;
    crash(&engine, "over").await;
    end_lease(&server, &record_of("over"));
    crash(&engine, "in-flight").await;
    for key in ["finished", "released", "over", "in-flight"] {
        newer(key);
        assert_corrupt(&server, key, "the record's format version is unknown to this release").await;
    }

    let Replaced { at_once, renewed, unrecorded, lost } = replaced(&server, newer).await;
    for ended in [at_once, renewed] {
        let error = ended.expect_err("lost");
        assert_eq!(error.kind(), ErrorKind::LeaseLost, "{}", error_text(&error));
        assert!(error.may_have_run());
    }
    assert_eq!((unrecorded, lost), (0, 2));
}

/// Fingerprints of different schemes cannot be compared.
#[tokio::test]
async fn a_record_of_an_unknown_fingerprint_scheme_is_corrupt_and_never_a_mismatch() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    call(&engine, "finished", &Runs::default()).await.expect("executed");
    fails_after(&engine, "released", async || {}).await;
    crash(&engine, "over").await;
    end_lease(&server, &record_of("over"));
    for key in ["finished", "released", "over"] {
        overwrite(&server, key, "3", "2");
        assert_corrupt(&server, key, "the record's fingerprint scheme is unknown to this release").await;
    }
}

/// The brace would start the hash tag, and put every record in the same slot.
#[tokio::test]
async fn a_prefix_with_a_brace_is_invalid() {
    let server = server();
    for prefix in ["{app}", "app{", "}app"] {
        let error = RedisStore::builder(pool(&server, 1)).prefix(prefix).build().expect_err("an invalid prefix");
        assert!(error.to_string().contains("brace"), "{error}");
    }
    let store = RedisStore::builder(pool(&server, 1)).prefix("app:eu").build().expect("a store");
    call(&patient(store).build().expect("an engine"), "k", &Runs::default()).await.expect("executed");
    assert_eq!(server.command(&["EXISTS", "app:eu:{scenario::k}"]).expect("EXISTS").int(), Some(1));
}
