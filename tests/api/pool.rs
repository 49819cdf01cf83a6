//! A store from an existing Redis client.
#![cfg(all(feature = "redis", target_os = "linux"))]

use std::time::Duration;

use deadpool_redis::{Manager, Pool};
use idem::RedisStore;
use redis::io::tcp::socket2::TcpKeepalive;

fn store(client: &redis::Client) -> anyhow::Result<RedisStore> {
    let info = client.get_connection_info().clone();
    // Without keepalive, a NAT gateway or load balancer can forget an idle connection.
    let period = Duration::from_secs(30);
    let keepalive = TcpKeepalive::new().with_time(period).with_interval(period);
    // Without `TCP_NODELAY`, concurrent calls delay each other.
    let tcp = info.tcp_settings().clone().set_keepalive(keepalive).set_nodelay(true);
    let manager = Manager::new(info.set_tcp_settings(tcp))?;
    Ok(RedisStore::new(Pool::builder(manager).build()?))
}

#[test]
fn the_manual_shows_this_listing() {
    let (_, rest) = include_str!("pool.rs").split_once("\n\n").unwrap();
    let (listing, _) = rest.split_once("\n#[test]").unwrap();
    assert!(include_str!("../../docs/operating-redis.md").contains(listing), "{listing}");
}

#[tokio::test]
async fn the_stores_connection_is_kept_alive() {
    const LIMIT: Duration = Duration::from_secs(10);
    let server = test_support::RedisServer::start().unwrap();
    let store = store(&redis::Client::open(server.url()).unwrap()).unwrap();
    let engine = idem::Engine::builder(store).store_timeout(LIMIT).build().unwrap();
    engine.operation("pool").key("k").run(async |_| Ok::<_, idem::Error>(())).await.unwrap();

    test_support::expect_within(LIMIT, || server.hundredths_until_probe().is_some());
}
