//! The round trips of a call through a pool and through sentinels. `commands.rs` covers a URL, and
//! `cluster/calls.rs` a cluster.

use deadpool_redis::{Config, Runtime};
use idem_redis::RedisStore;
use test_support::{Command, MASTER_NAME, Monitor, RedisServer, Sentinels};

use crate::callers::call;
use crate::servers::{patient, server};

/// Asserts the commands that `primary` receives, apart from those named in `ignored`.
async fn assert_commands(store: RedisStore, primary: &RedisServer, ignored: &[&str]) {
    let engine = patient(store);
    let completion = primary.completion_command();
    call(&engine, "connects and loads the script").await.unwrap();
    let monitor = Monitor::start(primary).unwrap();
    let commands = || {
        let mut names: Vec<_> = monitor.take().unwrap().iter().map(Command::name).collect();
        names.retain(|name| !ignored.contains(&name.as_str()));
        names
    };
    assert!(call(&engine, "order").await.unwrap());
    assert_eq!(commands(), ["SET", completion]);
    assert!(!call(&engine, "order").await.unwrap());
    assert_eq!(commands(), ["SET"]);
}

#[tokio::test]
async fn through_a_pool_a_first_call_is_two_commands_and_a_replay_one() {
    let server = server();
    let pool = Config::from_url(server.url()).create_pool(Some(Runtime::Tokio1)).unwrap();
    assert_commands(RedisStore::new(pool), &server, &[]).await;
}

#[tokio::test]
async fn through_sentinels_a_first_call_is_two_commands_and_a_replay_one() {
    let sentinels = Sentinels::start(0).unwrap();
    let store = RedisStore::from_sentinels(sentinels.urls(), &format!("redis://{MASTER_NAME}")).unwrap();
    // The sentinels send these themselves.
    assert_commands(store, &sentinels.primary, &["INFO", "PING", "PUBLISH"]).await;
}
