//! `idem redrive redis`

use idem::queue::{Publisher, RedisStreams, RedisStreamsPublisher};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client};
use test_support::{Cluster, Direction, Proxy, RedisServer};

use super::{interrupt, letters, payments, recover_from_a_bad_deploy};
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
    let (server, shell) = (RedisServer::start().unwrap(), Shell::new(""));
    let publisher = RedisStreamsPublisher::new(connect(&server).await);
    publisher.publish("q", &payments(1)).await.unwrap();
    publisher.publish("q:g:dead", &letters(1, "mismatch")).await.unwrap();
    server.accepts(&["XGROUP", "CREATE", "q", "g", "0"]).unwrap();
    server.accepts(&["ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~q"]).unwrap();
    let changes =
        || server.info("persistence").lines().find(|line| line.starts_with("rdb_changes")).unwrap().to_owned();
    let (before, url) = (changes(), server.url());
    shell.prints(0, &format!("idem redrive redis q --group g --broker {url}"), "different arguments");
    for (names, login, expected) in [
        ("qq --group g", "", "No such key 'qq'"),
        ("q --group gg", "", "consumer group 'gg'"),
        ("q --group g", "limited:hunter2@", "uthentication"),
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

#[tokio::test]
async fn an_interrupted_redrive_continues_without_duplicates() {
    let (server, shell) = (RedisServer::start().unwrap(), Shell::new(""));
    RedisStreamsPublisher::new(connect(&server).await).publish("q:g:dead", &letters(200, "crashed")).await.unwrap();
    server.accepts(&["XGROUP", "CREATE", "q", "g", "0", "MKSTREAM"]).unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    proxy.delay(Direction::ToClient, std::time::Duration::from_millis(30));
    let redriven = || server.command(&["XLEN", "q:g:redriven"]).unwrap().int().unwrap();
    let command = |url| format!("idem redrive redis q --group g --yes --broker {url}");
    let moved = interrupt(&shell, &command(proxy.url()), async || redriven() > 0).await;
    assert_eq!(shell.json(&command(server.url()))[0]["moved"], 200 - moved);
    assert_eq!(redriven(), 200);
}
