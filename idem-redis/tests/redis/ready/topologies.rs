//! `ready` names each misconfiguration.

use std::net::TcpStream;
use std::process::{Child, Command};

use idem_core::Store;
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{
    Cluster, Direction, MASTER_NAME, Proxy, RedisServer, Sentinels, expect_within, find_program, free_port,
};

use crate::callers::{MAX_WAIT, call};
use crate::servers::{Monitors, PRIMARY, patient, run, server};

async fn assert_reports(store: RedisStore, expected: &str) {
    let error = store.ready().await.expect_err(expected).to_string();
    assert!(error.contains(expected) && !error.contains("hunter2"), "expected {expected:?} in {error:?}");
}

fn at(url: &str) -> RedisStore {
    RedisStore::from_url(url).unwrap()
}

#[tokio::test]
async fn every_command_is_tried_on_every_primary() {
    let cluster = Cluster::start(2, 0).unwrap();
    let url = cluster.masters[0].url();
    for node in &cluster.masters {
        for command in ["SET", "GET", "PTTL", "PEXPIRE", "EVAL", "EVALSHA", "DEL"] {
            run(node, &format!("ACL SETUSER default -{command}"));
            assert_reports(at(&url), &format!("{command} failed: the server refused: NOPERM")).await;
            run(node, "ACL SETUSER default +@all");
        }
    }
    at(&url).ready().await.unwrap();
    assert!(cluster.nodes().all(|node| node.command(&["DBSIZE"]).unwrap().int() == Some(0)));
    assert_reports(at(&format!("{url}/1")), "database number").await;
}

#[tokio::test]
async fn sentinel_misconfigurations_are_named() {
    let primary = server();
    let sentinels = Monitors::of(&primary);
    let url = sentinels.0[0].url();
    let via = |sentinel: &str, primary| RedisStore::from_sentinels([sentinel], primary).unwrap();
    via(&format!("{url}?protocol=resp3"), "redis://main?protocol=resp3").ready().await.unwrap();
    assert_reports(via(&url, "redis://other"), "unknown primary name").await;
    assert_reports(via(&primary.url(), PRIMARY), "not a sentinel").await;
    assert_reports(at(&url), "the server is a sentinel").await;
    run(&sentinels.0[0], "ACL SETUSER default >secret");
    assert_reports(via(&url, PRIMARY), "no sentinel named a primary: the server refused: NOAUTH").await;
    assert_reports(via(&url.replace("//", "//:hunter2@"), PRIMARY), "primary: the server refused: WRONGPASS").await;
}

#[tokio::test]
async fn a_refused_connection_names_redis_and_the_address_in_every_topology() {
    let refused =
        |server: &RedisServer| format!("cannot connect to Redis at 127.0.0.1:{}: connection refused", server.port());
    let secret = |server: &RedisServer| server.url().replace("//", "//app:hunter2@");

    let primary = server();
    let sentinels = Monitors::of(&primary);
    primary.kill().unwrap();
    assert_reports(at(&secret(&primary)), &refused(&primary)).await;
    assert_reports(sentinels.store(), &refused(&primary)).await;
    let error = call(&idem_core::Engine::new(at(&secret(&primary))), "k").await.unwrap_err();
    for printed in [error.to_string(), format!("{error:?}")] {
        assert!(
            printed.contains(&format!("Redis at 127.0.0.1:{}", primary.port())) && !printed.contains("hunter2"),
            "{printed}"
        );
    }
    sentinels.0[0].kill().unwrap();
    let store = RedisStore::from_sentinels([secret(&sentinels.0[0])], PRIMARY).unwrap();
    assert_reports(store, &format!("no sentinel named a primary: {}", refused(&sentinels.0[0]))).await;

    let cluster = Cluster::start(2, 0).unwrap();
    cluster.masters[1].kill().unwrap();
    assert_reports(at(&cluster.masters[0].url()), &refused(&cluster.masters[1])).await;
    cluster.masters[0].kill().unwrap();
    for node in &cluster.masters {
        let seeds = RedisStoreBuilder::from_seeds(cluster.masters.iter().map(secret)).unwrap();
        assert_reports(seeds.build().unwrap(), &refused(node)).await;
    }

    let socket = primary.dir().join("missing.sock");
    let store = at(&format!("redis+unix://{}?pass=hunter2", socket.display()));
    assert_reports(store, &format!("cannot connect to Redis at {}: ", socket.display())).await;
}

#[tokio::test]
async fn server_misconfigurations_are_named() {
    let without_eval = RedisServer::builder().config_file("rename-command EVAL \"\"\n").start().unwrap();
    assert_reports(at(&without_eval.url()), "EVAL failed: the command is disabled").await;

    let server = server();
    assert_reports(at(&format!("{}/99", server.url())), "database number in the URL is out of range").await;
    let mut admin = server.client().unwrap();
    admin.call(&["CONFIG", "SET", "maxclients", "1"]).unwrap();
    assert_reports(at(&server.url()), "maxclients").await;
}

#[tokio::test]
async fn a_server_that_rejects_writes_for_now_is_ready_but_fails_preflight() {
    for setting in ["min-replicas-to-write", "maxmemory"] {
        let server = server();
        assert!(call(&patient(at(&server.url())), "k").await.unwrap());
        run(&server, &format!("CONFIG SET {setting} 1"));

        let restarted = patient(at(&server.url()));
        restarted.ready().await.unwrap();
        assert!(!call(&restarted, "k").await.unwrap());
        let error = restarted.preflight().await.unwrap_err().to_string();
        assert!(error.contains(setting), "{error}");
        run(&server, "ACL SETUSER default -del");
        assert_reports(at(&server.url()), "DEL failed").await;
    }
}

#[tokio::test]
async fn a_closed_idle_connection_is_not_a_misconfiguration() {
    let server = server();
    let store = at(&server.url());
    store.ready().await.unwrap();
    run(&server, "CLIENT KILL TYPE normal");
    store.ready().await.unwrap();
}

struct Twemproxy(Child);

impl Drop for Twemproxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn twemproxy_is_named_as_unsupported() {
    let Some(program) = std::env::var_os("IDEM_TWEMPROXY").map(Into::into).or_else(|| find_program("nutcracker"))
    else {
        test_support::skip::missing("twemproxy");
        return;
    };
    let server = server();
    let port = free_port().unwrap();
    let path = server.dir().join("twemproxy.yml");
    let config =
        format!("pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n    - 127.0.0.1:{}:1\n", server.port());
    std::fs::write(&path, config).unwrap();
    let mut command = Command::new(program);
    command.args(["-a", "127.0.0.1", "-s", &free_port().unwrap().to_string(), "-c"]).arg(path);
    command.arg("-o").arg(server.dir().join("twemproxy.log"));
    let _proxy = Twemproxy(command.spawn().unwrap());
    expect_within(MAX_WAIT, || TcpStream::connect(("127.0.0.1", port)).is_ok());
    assert_reports(at(&format!("redis://127.0.0.1:{port}")), "twemproxy and similar proxies are not supported").await;
}

/// Checks that the store from `open` becomes ready, although its first connection to `port` hangs.
async fn outlasts_one_timeout(port: u16, open: impl Fn(&str) -> RedisStore) {
    let proxy = Proxy::start(port).unwrap();
    proxy.black_hole(Direction::ToServer, true);
    let store = open(&proxy.url());
    let recover = async {
        while proxy.swallowed(Direction::ToServer) == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        proxy.black_hole(Direction::ToServer, false);
    };
    tokio::join!(store.ready(), recover).0.unwrap();
}

#[tokio::test]
async fn a_connection_that_times_out_is_tried_again_on_every_topology() {
    let server = server();
    let cluster = Cluster::start(1, 0).unwrap();
    let sentinels = Sentinels::start(0).unwrap();
    let pooled = |url: &str| RedisStore::new(deadpool_redis::Config::from_url(url).create_pool(None).unwrap());
    let seeded = |url: &str| RedisStoreBuilder::from_seeds([url]).unwrap().build().unwrap();
    let primary = format!("redis://{MASTER_NAME}");
    let monitored = |url: &str| RedisStoreBuilder::from_sentinels([url], &primary).unwrap().build().unwrap();
    tokio::join!(
        outlasts_one_timeout(server.port(), at),
        outlasts_one_timeout(server.port(), pooled),
        outlasts_one_timeout(cluster.masters[0].port(), seeded),
        outlasts_one_timeout(sentinels.sentinels[0].port(), monitored),
    );
}

/// The first handshake times out on a paused clock, because a stall during a real wait would make the store repeat it.
/// The retry needs the real clock, on which the backoff ends.
#[tokio::test(start_paused = true)]
async fn the_error_for_an_unresponsive_server_names_its_address() {
    let server = server();
    server.freeze().unwrap();
    tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        tokio::time::resume();
    });
    let error = idem_core::Engine::new(at(&server.url())).ready().await.unwrap_err();
    assert_eq!(error.to_string(), format!("cannot connect to Redis at 127.0.0.1:{}: timed out", server.port()));
}
