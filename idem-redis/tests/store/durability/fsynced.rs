//! `Durability::Fsynced`. On servers before Redis 7.2, these tests expect a configuration error instead.

use std::fs::{self, File};

use super::*;

#[tokio::test]
async fn no_body_runs_until_its_claim_is_on_disk() {
    let without_aof = primary();
    assert_never_runs(&engine_at(&without_aof.url()), fsynced(SHORT), "k", ErrorKind::Config).await;
    let server = with_aof("no");
    let kind = if has_waitaof(&server) { ErrorKind::NotDurable } else { ErrorKind::Config };
    assert_never_runs(&engine_at(&server.url()), fsynced(SHORT), "k", kind).await;
}

/// Killing the server alone proves nothing, because the page cache survives.
#[tokio::test]
async fn durable_results_survive_truncating_the_aof_to_its_last_fsync() {
    let server = with_aof("everysec");
    let engine = engine_at(&server.url());
    if !has_waitaof(&server) {
        return assert_never_runs(&engine, fsynced(LONG), "k", ErrorKind::Config).await;
    }
    for mode in ["everysec", "always"] {
        server.accepts(&["CONFIG", "SET", "appendfsync", mode]).unwrap();
        assert!(run(&engine, fsynced(LONG), mode).await.unwrap().is_durable());
    }
    // Everything so far is on disk, and no fsync follows.
    server.accepts(&["CONFIG", "SET", "appendfsync", "no"]).unwrap();
    let mut files = fs::read_dir(server.dir().join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let aof = File::options()
        .write(true)
        .open(files.find(|path| path.to_string_lossy().contains(".incr.")).unwrap())
        .unwrap();
    let on_disk = aof.metadata().unwrap().len();
    let results_only = fsynced(SHORT).claim_durability(Durability::Acknowledged);
    for engine in [engine, engine_at(&server.url())] {
        assert!(!run(&engine, results_only, "no").await.unwrap().is_durable());
    }

    server.kill().unwrap();
    aof.set_len(on_disk).unwrap();
    server.restart().unwrap();
    let engine = engine_at(&server.url());
    for (key, survives) in [("everysec", true), ("always", true), ("no", false)] {
        assert_eq!(run(&engine, POLICY, key).await.unwrap().is_replayed(), survives, "{key}");
    }
}
