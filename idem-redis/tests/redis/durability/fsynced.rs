//! `Durability::Fsynced`. On servers before Redis 7.2, these tests expect a configuration error instead.

use futures_util::future::join_all;
use test_support::Disk;

use super::preflight::{acl, set, slow_down_saves};
use super::*;

#[tokio::test]
async fn no_body_runs_until_its_claim_is_on_disk() {
    let without_aof = primary();
    assert_never_runs(&engine_at(&without_aof.url()), fsynced(SHORT), "k", ErrorKind::Config).await;
    let server = with_aof("no");
    let kind = if has_waitaof(&server) { ErrorKind::NotDurable } else { ErrorKind::Config };
    assert_never_runs(&engine_at(&server.url()), fsynced(SHORT), "k", kind).await;
}

/// Long enough for `appendfsync everysec`, but expected to time out.
const RESULTS_ONLY: Policy = fsynced(Duration::from_millis(1500)).claim_durability(Durability::Acknowledged);

/// Returns `None` if the server lacks `WAITAOF` or the disk cannot be simulated.
async fn on_disk(appendfsync: &str) -> Option<(Disk, RedisServer, Engine)> {
    if !cfg!(target_os = "linux") {
        test_support::skip::unsupported("Linux");
        return None;
    }
    let disk = Disk::new().expect("a disk");
    let server = disk.server().option("appendfsync", appendfsync).start().expect("a server");
    let engine = engine_at(&server.url());
    if !has_waitaof(&server) {
        assert_never_runs(&engine, fsynced(LONG), "k", ErrorKind::Config).await;
        test_support::skip::unsupported("WAITAOF");
        return None;
    }
    Some((disk, server, engine))
}

#[tokio::test]
async fn durable_results_survive_truncating_the_aof_to_its_last_fsync() {
    let cases = [("everysec", "+config"), ("everysec", "-config"), ("always", "+config"), ("always", "-config")];
    for (appendfsync, rule) in cases {
        let Some((disk, server, engine)) = on_disk("always").await else { return };
        // The settings change while the connection stays open.
        assert!(run(&engine, fsynced(LONG), "first").await.unwrap().is_durable());
        set(&server, "appendfsync", appendfsync);
        acl(&server, rule);
        let keys: Vec<_> = (0..60).map(|number| number.to_string()).collect();
        for outcome in join_all(keys.iter().map(|key| run(&engine, fsynced(LONG), key))).await {
            assert!(outcome.unwrap().is_durable());
        }
        disk.cut_power(&server).unwrap();
        let engine = engine_at(&server.url());
        let duplicates = join_all(keys.iter().map(|key| run(&engine, POLICY, key))).await;
        let replayed = duplicates.iter().flatten().filter(|outcome| outcome.is_replayed()).count();
        assert_eq!(replayed, keys.len(), "{appendfsync} {rule}");
    }
}

#[tokio::test]
async fn a_power_cut_loses_a_result_that_was_not_durable() {
    let Some((disk, server, engine)) = on_disk("no").await else { return };
    for engine in [engine, engine_at(&server.url())] {
        assert!(!run(&engine, RESULTS_ONLY, "k").await.unwrap().is_durable());
    }
    disk.cut_power(&server).unwrap();
    assert!(!run(&engine_at(&server.url()), POLICY, "k").await.unwrap().is_replayed());
}

#[tokio::test]
async fn nothing_is_durable_while_the_disk_stalls() {
    let Some((disk, _server, engine)) = on_disk("everysec").await else { return };
    disk.stall().unwrap();
    assert!(!run(&engine, RESULTS_ONLY, "k").await.unwrap().is_durable());
}

#[tokio::test]
async fn nothing_is_durable_while_a_rewrite_suspends_fsync_or_creates_the_aof() {
    for (appendfsync, is_first) in [("everysec", false), ("always", false), ("always", true)] {
        let Some((_disk, server, engine)) = on_disk(appendfsync).await else { return };
        slow_down_saves(&server);
        if is_first {
            set(&server, "appendonly", "no");
            set(&server, "appendonly", "yes");
        } else {
            set(&server, "no-appendfsync-on-rewrite", "yes");
            server.accepts(&["BGREWRITEAOF"]).unwrap();
        }
        let outcome = run(&engine, RESULTS_ONLY, "k").await;
        set(&server, "appendonly", "no");
        assert!(!outcome.unwrap().is_durable(), "{appendfsync} {is_first}");
    }
}

#[tokio::test]
async fn valkey_without_evidence_of_an_fsync_names_the_setting() {
    let server = with_aof("everysec");
    if !server.info("server").contains("valkey_version") {
        test_support::skip::unsupported("Valkey");
        return;
    }
    for (rule, timeout) in [("+info", Duration::from_secs(1)), ("-info", LONG)] {
        acl(&server, rule);
        let engine = engine_at(&server.url());
        assert_never_runs(&engine, fsynced(timeout), rule, ErrorKind::Config).await;
        let error = engine.preflight_for(fsynced(timeout)).await.unwrap_err();
        assert!(error.to_string().contains("appendfsync always"), "{error}");
    }
}
