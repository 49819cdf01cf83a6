//! A server that denies access is not in an outage, so no body runs unprotected.

use std::time::Duration;

use idem_core::{Engine, Error, ErrorKind, OnOutage, Policy};
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::Cluster;

use crate::callers::until_it_succeeds;
use crate::servers::{PRIMARY, patient, run, sentinel, server};

pub(crate) async fn assert_denied(engine: &Engine) {
    let call = engine.operation("pay").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key("k");
    let error = call.run(async |_| Ok::<_, Error>(())).await.expect_err("the body must not run");
    assert!(matches!(error.kind(), ErrorKind::Store { .. }) && error.is_retryable(), "{error:?}");
}

fn as_app(url: &str) -> String {
    url.replace("//", "//app:password@")
}

#[tokio::test]
async fn denied_calls_fail_until_access_is_granted() {
    let server = server();
    for (rule, suffix) in
        [("<password", ""), ("off", "?protocol=resp3"), ("-set", ""), ("resetkeys", ""), ("-select", "/1")]
    {
        run(&server, &format!("ACL SETUSER app reset on >password ~* +@all {rule}"));
        let url = as_app(&format!("redis://127.0.0.1:{}{suffix}", server.port()));
        let engine = patient(RedisStore::from_url(&url).unwrap());
        assert_denied(&engine).await;
        assert_denied(&patient(RedisStoreBuilder::from_url(&url).unwrap().scripts_only().build().unwrap())).await;
        run(&server, "ACL SETUSER app reset on >password ~* +@all");
        until_it_succeeds(&engine, rule).await;
    }
    run(&server, "CONFIG SET requirepass password");
    assert_denied(&patient(RedisStore::from_url(&server.url()).unwrap())).await;
}

#[tokio::test]
async fn a_denial_after_a_lost_reply_is_not_an_outage() {
    let server = server();
    run(&server, "ACL SETUSER app on >password ~* +@all");
    let store = RedisStore::from_url(&as_app(&server.url())).unwrap();
    let engine = Engine::builder(store).store_timeout(Duration::from_secs(3)).build().unwrap();
    until_it_succeeds(&engine, "warm").await;
    // This closes the connection, so only the retry is denied.
    run(&server, "ACL DELUSER app");
    assert_denied(&engine).await;
}

#[tokio::test]
async fn denied_discovery_is_not_an_outage() {
    let primary = server();
    let cluster = Cluster::start(1, 0).unwrap();
    let sentinel = sentinel(&primary, 1);
    assert_denied(&patient(RedisStore::from_sentinels([as_app(&sentinel.url())], PRIMARY).unwrap())).await;
    run(&cluster.masters[0], "ACL SETUSER app on >password ~* +@all -cluster");
    let seed = as_app(&cluster.masters[0].url());
    assert_denied(&patient(RedisStoreBuilder::from_seeds([&seed, &seed]).unwrap().build().unwrap())).await;
}

#[tokio::test]
async fn the_wrong_kind_of_server_or_an_unknown_primary_is_not_an_outage() {
    let primary = server();
    let sentinel = sentinel(&primary, 1);
    for store in [
        RedisStore::from_url(&sentinel.url()),
        RedisStore::from_sentinels([primary.url()], PRIMARY),
        RedisStore::from_sentinels([sentinel.url()], "redis://misspelled"),
    ] {
        assert_denied(&patient(store.unwrap())).await;
    }
}
