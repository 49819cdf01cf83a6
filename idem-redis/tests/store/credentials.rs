//! Passwords rotate under load without failing a call.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use idem_redis::{BasicAuth, BuildError, RedisResult, RedisStoreBuilder, StreamingCredentialsProvider};
use test_support::{Cluster, RedisServer, expect_within};
use tokio::sync::watch;

use crate::callers::{AMPLE, Callers};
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
        expect_within(AMPLE, || nodes.iter().all(|node| reply(node, "CLIENT LIST").lines().any(is_calling)));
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
