//! Passwords rotate under load without failing a call.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use idem_core::conformance;
use idem_core::protocol::{Confirm, Written};
use idem_core::record::Fence;
use idem_core::{Durability, Engine, Policy, Store};
use idem_redis::{BasicAuth, BuildError, RedisResult, RedisStore, RedisStoreBuilder, StreamingCredentialsProvider};
use test_support::{Cluster, RedisServer, expect_within};
use tokio::sync::watch;

use crate::callers::{Callers, MAX_WAIT, call, until_it_succeeds};
use crate::servers::{Monitors, PRIMARY, patient, reply, run, server};

struct Provider(watch::Receiver<BasicAuth>);

impl StreamingCredentialsProvider for Provider {
    fn subscribe(&self) -> BoxStream<'static, RedisResult<BasicAuth>> {
        let mut updates = self.0.clone();
        updates.mark_changed();
        let next = async |mut updates: watch::Receiver<BasicAuth>| {
            updates.changed().await.ok()?;
            let current = updates.borrow_and_update().clone();
            Some((Ok(current), updates))
        };
        stream::unfold(updates, next).boxed()
    }
}

async fn rotate(builder: RedisStoreBuilder, nodes: &[RedisServer]) {
    let on_all = |command: &str| nodes.iter().for_each(|node| run(node, command));
    let all_serve = |user: &str| {
        let is_calling = |client: &str| {
            client.contains(&format!("user={user}")) && (client.contains("cmd=set") || client.contains("cmd=eval"))
        };
        expect_within(MAX_WAIT, || nodes.iter().all(|node| reply(node, "CLIENT LIST").lines().any(is_calling)));
    };
    on_all("ACL SETUSER app on >password0 ~* +@all");
    let (credentials, updates) = watch::channel(BasicAuth::new("app".into(), "password0".into()));
    let engine = patient(builder.credentials_provider(Provider(updates)).build().unwrap());
    let callers = Callers::start(&engine, 16);
    all_serve("app");
    for round in 1..=2 {
        on_all(&format!("ACL SETUSER app >password{round}"));
        credentials.send_replace(BasicAuth::new("app".into(), format!("password{round}")));
        tokio::time::sleep(Duration::from_millis(200)).await;
        on_all(&format!("ACL SETUSER app <password{}", round - 1));
        on_all("CLIENT KILL USER app");
        all_serve("app");
    }
    // A change of user shows that open connections re-authenticate.
    on_all("ACL SETUSER next on >password ~* +@all");
    credentials.send_replace(BasicAuth::new("next".into(), "password".into()));
    all_serve("next");
    for called in callers.stop().await.into_iter().flatten() {
        assert!(called.result.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_rotates_on_one_server() {
    let server = server();
    rotate(RedisStoreBuilder::from_url(&server.url()).unwrap(), &[server]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_rotates_with_sentinels() {
    let primary = server();
    let sentinels = Monitors::of(&primary);
    rotate(RedisStoreBuilder::from_sentinels(sentinels.urls(), PRIMARY).unwrap(), &[primary]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_rotates_on_a_cluster() {
    let cluster = Cluster::start(2, 0).unwrap();
    rotate(RedisStoreBuilder::from_url(&cluster.masters[0].url()).unwrap(), &cluster.masters).await;
}

#[test]
fn a_provider_and_a_password_in_the_url_conflict() {
    let builder = RedisStoreBuilder::from_url("redis://:password@host").unwrap();
    let built = builder.credentials_provider(Provider(watch::channel(BasicAuth::default()).1)).build();
    assert_eq!(built.unwrap_err(), BuildError::Credentials);
}

fn login(user: &str) -> BasicAuth {
    BasicAuth::new(user.into(), "password".into())
}

fn add_user(server: &RedisServer, user: &str) {
    run(server, &format!("ACL SETUSER {user} on >password ~* +@all"));
}

/// Publishes the credentials of a user that does not exist, and waits until the server has rejected them.
fn publish_early(server: &RedisServer, credentials: &watch::Sender<BasicAuth>, user: &str) {
    run(server, "ACL LOG RESET");
    let empty = reply(server, "ACL LOG");
    credentials.send_replace(login(user));
    expect_within(MAX_WAIT, || reply(server, "ACL LOG") != empty);
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_continues_after_a_rejected_auth() {
    let server = server();
    let is_connected = |user: &str| reply(&server, "CLIENT LIST").contains(&format!("user={user}"));
    add_user(&server, "first");
    let (credentials, updates) = watch::channel(login("first"));
    let builder = RedisStoreBuilder::from_url(&server.url()).unwrap();
    let store = builder.credentials_provider(Provider(updates)).build().unwrap();
    store.ready().await.unwrap();
    // Confirmations have their own connection, which must rotate too.
    let identity = conformance::Intent::new().identity;
    store.confirm(&Confirm::new(identity, Fence::new(1), Written::Result, Durability::Acknowledged)).await.unwrap();
    let engine = patient(store);

    publish_early(&server, &credentials, "second");
    assert!(call(&engine, "during").await.unwrap());
    add_user(&server, "second");
    expect_within(MAX_WAIT, || is_connected("second") && !is_connected("first"));

    publish_early(&server, &credentials, "never");
    add_user(&server, "third");
    credentials.send_replace(login("third"));
    expect_within(MAX_WAIT, || is_connected("third") && !is_connected("second"));
    assert!(call(&engine, "after").await.unwrap());

    drop(engine);
    expect_within(MAX_WAIT, || !is_connected("third") && credentials.receiver_count() == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_recovers_from_a_rejected_auth() {
    let server = server();
    add_user(&server, "first");
    let (credentials, updates) = watch::channel(login("first"));
    let config = redis::AsyncConnectionConfig::new().set_credentials_provider(Provider(updates));
    let manager = deadpool_redis::Manager::new_with_config(server.url(), config).unwrap();
    let engine = patient(RedisStore::new(deadpool_redis::Pool::builder(manager).build().unwrap()));
    until_it_succeeds(&engine, "before").await;
    publish_early(&server, &credentials, "second");
    add_user(&server, "second");
    run(&server, "ACL SETUSER first -@all");
    until_it_succeeds(&engine, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicated_calls_on_a_pool_recover_when_the_old_user_loses_its_permissions() {
    let primary = server();
    let replica = server();
    run(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    expect_within(MAX_WAIT, || replica.is_in_sync());
    add_user(&primary, "first");
    let (credentials, updates) = watch::channel(login("first"));
    let config = redis::AsyncConnectionConfig::new().set_credentials_provider(Provider(updates));
    let manager = deadpool_redis::Manager::new_with_config(primary.url(), config).unwrap();
    let store = RedisStore::new(deadpool_redis::Pool::builder(manager).build().unwrap());
    let policy =
        Policy::new().lease(4 * MAX_WAIT).durability(Durability::Replicated { replicas: 1, timeout: MAX_WAIT / 2 });
    let engine = Engine::builder(store).store_timeout(MAX_WAIT).policy(policy).build().unwrap();
    until_it_succeeds(&engine, "before").await;

    // Confirmations have their own connection, which keeps the old login too.
    publish_early(&primary, &credentials, "second");
    add_user(&primary, "second");
    run(&primary, "ACL SETUSER first -@all");
    until_it_succeeds(&engine, "after").await;
}
