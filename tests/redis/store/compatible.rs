//! Redis-compatible servers and proxies whose `INFO` does not match their behavior.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use idem_core::{Error, ErrorKind, OnOutage, Outcome, Policy};
use idem_redis::RedisStore;
use test_support::{Cluster, RedisServer, expect_within};

use crate::callers::{MAX_WAIT, call};
use crate::cluster::key_on;
use crate::servers::{is_redis_6, patient, reply, run, server};

/// Pairs of a text and its replacement, which has the same length.
pub(crate) type Rewrites = &'static [(&'static str, &'static str)];

/// Returns the port of a relay to `server` that rewrites requests and replies.
pub(crate) fn relay(server: &RedisServer, rewrites: Rewrites) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let target = server.port();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(server) = TcpStream::connect(("127.0.0.1", target))
        {
            for (from, to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                thread::spawn(move || forward(&from, &to, rewrites));
            }
        }
    });
    port
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, rewrites: Rewrites) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let chunk = &mut buffer[..length];
        for (old, new) in rewrites {
            while let Some(at) = chunk.windows(old.len()).position(|window| window == old.as_bytes()) {
                chunk[at..at + old.len()].copy_from_slice(new.as_bytes());
            }
        }
        if to.write_all(chunk).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

#[tokio::test]
async fn a_server_that_overstates_its_version_is_sent_ifeq_only_once() {
    let server = server();
    let port = relay(&server, &[("_version:6", "_version:9"), ("_version:7", "_version:9"), ("\nIFEQ\r", "\nWHAT\r")]);
    let engine = patient(RedisStore::from_url(&format!("redis://127.0.0.1:{port}")).unwrap());
    for key in ["a", "b", "c"] {
        assert!(call(&engine, key).await.unwrap());
        assert!(!call(&engine, key).await.unwrap());
    }
    let stats = server.info("commandstats");
    let sets = stats.lines().find(|line| line.starts_with("cmdstat_set:")).unwrap();
    // Redis 6.2 also rejects the first claim's `SET … NX GET`.
    assert!(sets.contains(&format!("failed_calls={}", 1 + u8::from(is_redis_6(&server)))), "{sets}");
}

#[tokio::test]
async fn a_cluster_node_that_reports_standalone_mode_is_used() {
    let cluster = Cluster::start(2, 0).unwrap();
    let seed = &cluster.masters[0];
    let other = &cluster.masters[1];
    let port = relay(other, &[("_mode:cluster\r\nos:", "_mode:standalone\r\n")]);
    run(other, &format!("CONFIG SET cluster-announce-port {port}"));
    expect_within(MAX_WAIT, || reply(seed, "CLUSTER NODES").contains(&format!(":{port}@")));
    let engine = patient(RedisStore::from_url(&seed.url()).unwrap());
    let key = key_on(&cluster, 1, "k");
    assert!(call(&engine, &key).await.unwrap());
    assert!(!call(&engine, &key).await.unwrap());
    engine.ready().await.unwrap();
}

#[tokio::test]
async fn a_server_over_its_capacity_quota_still_replays_and_is_ready() {
    let server = server();
    let port = relay(&server, &[("OOM command not allowed when us", "ERR DB capacity quota exceeded.")]);
    let engine = patient(RedisStore::from_url(&format!("redis://127.0.0.1:{port}")).unwrap());
    assert!(call(&engine, "finished").await.unwrap());
    run(&server, "CONFIG SET maxmemory 1");

    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let duplicate = engine.operation("topology").policy(policy).key("finished").fingerprint(&());
    assert!(duplicate.run(async |_| Ok::<_, Error>(Outcome::from(()))).await.unwrap().is_replayed());
    engine.ready().await.unwrap();
    assert!(matches!(call(&engine, "new").await.unwrap_err().kind(), ErrorKind::Store(_)));
}
