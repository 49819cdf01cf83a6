//! Seed nodes, and settings that can't be applied.

use std::time::Duration;

use deadpool_redis::{Config, Runtime};
use idem_core::{Error, OnOutage, Policy};
use idem_redis::{BuildError, RedisStoreBuilder};
use test_support::{Cluster, Proxy};

use crate::callers::call;
use crate::servers::{patient, server};

#[tokio::test]
async fn a_process_starts_while_some_seeds_are_down() {
    let cluster = Cluster::start(1, 0).unwrap();
    let frozen = server();
    let closed = Proxy::start(frozen.port()).unwrap();
    closed.refuse(true);
    frozen.freeze().unwrap();
    let builder = RedisStoreBuilder::from_seeds([closed.url(), frozen.url(), cluster.masters[0].url()]).unwrap();
    let engine = patient(builder.build().unwrap());
    assert!(call(&engine, "k").await.unwrap());
    engine.ready().await.unwrap();
}

#[tokio::test]
async fn several_standalone_servers_are_not_seeds() {
    let a = server();
    let b = server();
    let engine = patient(RedisStoreBuilder::from_seeds([a.url(), b.url()]).unwrap().build().unwrap());
    call(&engine, "k").await.unwrap_err();
    assert!(engine.ready().await.unwrap_err().to_string().contains("not in cluster mode"));
}

#[test]
fn settings_that_cannot_be_applied_are_rejected() {
    assert_eq!(RedisStoreBuilder::from_seeds([""; 0]).unwrap_err(), BuildError::Url);
    for other in ["redis://:password@b", "redis://b/1", "redis://b?protocol=resp3"] {
        assert_eq!(RedisStoreBuilder::from_seeds(["redis://a", other]).unwrap_err(), BuildError::Seeds);
    }
    let plain = || RedisStoreBuilder::from_url("redis://a").unwrap();
    let pool = Config::from_url("redis://a").create_pool(Some(Runtime::Tokio1)).unwrap();
    for (builder, expected) in [
        (plain().run_pool_hooks(), BuildError::NoPool),
        (plain().root_certificates(""), BuildError::Plaintext),
        (plain().client_certificate("", ""), BuildError::Plaintext),
        (plain().tls_server_name("a"), BuildError::Plaintext),
        (plain().tls_server_name("a:6379"), BuildError::ServerName),
        (plain().tcp_keepalive(Duration::ZERO), BuildError::Keepalive),
        (plain().tcp_keepalive(Duration::MAX), BuildError::Keepalive),
        (idem_redis::RedisStore::builder(pool).tcp_keepalive(Duration::from_secs(5)), BuildError::Pool),
    ] {
        assert_eq!(builder.build().unwrap_err(), expected);
    }
}

#[tokio::test]
async fn a_wrong_database_number_is_not_an_outage() {
    let server = server();
    let engine = patient(idem_redis::RedisStore::from_url(&format!("redis://127.0.0.1:{}/99", server.port())).unwrap());
    let lenient = engine.operation("job").policy(Policy::inherit().on_outage(OnOutage::RunUnprotected));
    lenient.key("k").run(async |_| Ok::<_, Error>(())).await.expect_err("the body must not run");
}
