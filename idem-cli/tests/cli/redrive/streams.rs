//! `idem redrive redis`

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use idem::queue::{Publisher, RedisStreams, RedisStreamsPublisher};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client};
use test_support::{Cluster, Direction, Proxy, RedisServer};

use super::{interrupt, letters, payments, recover_from_a_bad_deploy, signal};
use crate::support::Shell;

async fn connect(server: &RedisServer) -> MultiplexedConnection {
    let config = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    Client::open(server.url()).unwrap().get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

#[tokio::test]
async fn a_bad_deploy_is_redriven_through_any_node_of_a_cluster() {
    let cluster = Cluster::start(3, 0).unwrap();
    let owner = cluster.master_of("{q}").unwrap();
    let connection = connect(&cluster.masters[owner]).await;
    RedisStreamsPublisher::new(connection.clone()).publish("{q}", &payments(5)).await.unwrap();
    let source = RedisStreams::new(connection, "{q}", "g").await.unwrap();
    let command = format!("idem redrive redis '{{q}}' --group g --broker {}", cluster.masters[(owner + 1) % 3].url());
    recover_from_a_bad_deploy(source, &Shell::new(""), &command, "").await;
}

#[tokio::test]
async fn mistakes_are_errors_and_a_report_writes_nothing() {
    let server = RedisServer::start().unwrap();
    let shell = Shell::new("");
    let publisher = RedisStreamsPublisher::new(connect(&server).await);
    publisher.publish("q", &payments(1)).await.unwrap();
    publisher.publish("q:g:dead", &letters(1, "mismatch")).await.unwrap();
    server.accepts(&["XGROUP", "CREATE", "q", "g", "0"]).unwrap();
    server.accepts(&["ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~q"]).unwrap();
    let changes =
        || server.info("persistence").lines().find(|line| line.starts_with("rdb_changes")).unwrap().to_owned();
    let before = changes();
    let url = server.url();
    shell.prints(0, &format!("idem redrive redis q --group g --broker {url}"), "different arguments");
    for (names, login, expected) in [
        ("qq --group g", "", "No such key 'qq'"),
        ("q --group gg", "", "consumer group 'gg'"),
        ("q --group g", "limited:hunter2@", "invalid username-password"),
        ("q --group g", "limited:secret@", "permission"),
    ] {
        let text = shell
            .exits(1, &format!("idem redrive redis {names} --broker {}", url.replace("//", &format!("//{login}"))));
        assert!(text.contains(expected) && text.contains("the group") && !text.contains("hunter2"), "{text}");
    }
    assert_eq!(changes(), before);

    let proxy = Proxy::start(server.port()).unwrap();
    proxy.black_hole(Direction::ToClient, true);
    shell.prints(1, &format!("idem redrive redis q --group g --timeout 100ms --broker {}", proxy.url()), "no reply");
    server.accepts(&["CONFIG", "SET", "requirepass", "secret"]).unwrap();
    shell.prints(1, &format!("idem redrive redis q --group g --broker {url}"), "uthentication");
}

/// A group with dead letters, and a slow link to its server.
struct SlowRedrive {
    server: RedisServer,
    proxy: Proxy,
}

impl SlowRedrive {
    async fn new(count: usize) -> Self {
        let server = RedisServer::start().unwrap();
        let publisher = RedisStreamsPublisher::new(connect(&server).await);
        publisher.publish("q:g:dead", &letters(count, "crashed")).await.unwrap();
        server.accepts(&["XGROUP", "CREATE", "q", "g", "0", "MKSTREAM"]).unwrap();
        let proxy = Proxy::start(server.port()).unwrap();
        proxy.delay(Direction::ToClient, Duration::from_millis(30));
        Self { server, proxy }
    }

    fn command(&self) -> String {
        format!("idem redrive redis q --group g --yes --broker {}", self.proxy.url())
    }

    fn redriven(&self) -> i64 {
        self.server.command(&["XLEN", "q:g:redriven"]).unwrap().int().unwrap()
    }
}

#[tokio::test]
async fn an_interrupted_redrive_continues_without_duplicates() {
    let redrive = SlowRedrive::new(200).await;
    let shell = Shell::new("");
    let moved = interrupt(&shell, &redrive.command(), async || redrive.redriven() > 0).await;
    redrive.proxy.delay(Direction::ToClient, Duration::ZERO);
    assert_eq!(shell.json(&redrive.command())[0]["moved"], 200 - moved);
    assert_eq!(redrive.redriven(), 200);
}

#[tokio::test]
async fn a_hangup_stops_a_redrive_unless_it_is_ignored_as_under_nohup() {
    let redrive = SlowRedrive::new(20).await;
    let shell = Shell::new("");
    let command = format!("trap '' HUP; exec {}", redrive.command());
    assert_eq!(signal(&shell, &command, "HUP", 0, async || redrive.redriven() > 0).await, 20);

    // A shell cannot restore the signal if the tests themselves run under `nohup`.
    let is_ignored = shell.command("kill -HUP $$").status().unwrap().success();
    if cfg!(target_os = "linux") && !is_ignored {
        let redrive = SlowRedrive::new(200).await;
        let command = format!("exec {}", redrive.command());
        let moved = signal(&shell, &command, "HUP", 1, async || redrive.redriven() > 0).await;
        assert_eq!(redrive.redriven(), i64::try_from(moved).unwrap());
    }
}

#[tokio::test]
async fn progress_does_not_present_the_dead_letters_read_so_far_as_the_total() {
    let redrive = SlowRedrive::new(1200).await;
    let shell = Shell::new("");
    let mut child = shell.command(&format!("exec {}", redrive.command())).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let progress = lines.find(|line| line.contains("selected")).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(progress.ends_with("and skipped 0 so far") && !progress.contains(" of "), "{progress}");
}
