//! native-tls loads the system's certificates for every connection, which must not stall the runtime during a fault.
//!
//! The full build uses rustls, so `cargo xtask release-check --only native-tls` runs these tests again with native-tls.

use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use deadpool_redis::{Hook, HookError, Manager, Pool};
use idem_core::Engine;
use idem_redis::RedisStore;
use redis::{Client, ConnectionInfo, TlsCertificates};
use test_support::{Proxy, RedisServer};

use crate::callers::{MAX_WAIT, call};
use crate::servers::{patient, run, server};
use crate::tls::{Certificates, NAME};

const IS_NATIVE: bool = !cfg!(feature = "tls-rustls");

/// Opens a TLS port that needs no client certificate, and returns a proxy for it.
fn listen(server: &RedisServer) -> Proxy {
    run(server, "CONFIG SET tls-auth-clients no");
    Proxy::start(Certificates::create(server.dir()).listen(server)).unwrap()
}

fn authority(server: &RedisServer) -> Vec<u8> {
    fs::read(server.dir().join("ca.pem")).unwrap()
}

fn url(address: &Proxy) -> String {
    format!("rediss://{NAME}:{}", address.port())
}

fn info(server: &RedisServer, address: &Proxy) -> ConnectionInfo {
    let certificates = TlsCertificates { client_tls: None, root_cert: Some(authority(server)) };
    Client::build_with_tls(url(address), certificates).unwrap().get_connection_info().clone()
}

fn manager(info: ConnectionInfo) -> Manager {
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    Manager::new_with_config(info, config).unwrap()
}

/// Fails every attempt to connect, and returns whether the first and a later one ran on the runtime's thread.
async fn attempts_on_runtime(info: ConnectionInfo) -> [bool; 2] {
    let runtime = thread::current().id();
    let (sender, attempts) = mpsc::channel();
    let hook = Hook::sync_fn(move |_, _| {
        sender.send(thread::current().id() == runtime).unwrap();
        Err(HookError::message("refused"))
    });
    let pool = Pool::builder(manager(info)).post_create(hook).build().unwrap();
    let engine = patient(RedisStore::builder(pool).run_pool_hooks().build().unwrap());
    let mut seen = Vec::new();
    // An attempt that has blocked the runtime can include a second handshake.
    call_until(&engine, || {
        seen.extend(attempts.try_iter());
        seen.len() >= 3
    })
    .await;
    [seen[0], seen[2]]
}

async fn call_until(engine: &Engine, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < MAX_WAIT, "the store has stopped reconnecting");
        let _ = call(engine, &rand::random::<u64>().to_string()).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn only_repeated_attempts_with_native_tls_leave_the_runtime() {
    let server = server();
    let address = listen(&server);
    assert_eq!(attempts_on_runtime(server.url().parse().unwrap()).await, [true, true]);
    assert_eq!(attempts_on_runtime(info(&server, &address)).await, [true, !IS_NATIVE]);
}

#[tokio::test]
async fn a_rejected_certificate_is_reported_without_the_password() {
    let server = server();
    let address = listen(&server);
    let store = RedisStore::from_url(&url(&address).replace("://", "://app:hunter2@")).unwrap();
    let error = patient(store).ready().await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    assert!(!format!("{error} {error:?}").contains("hunter2"));
}

#[cfg(all(target_os = "linux", not(feature = "tls-rustls")))]
mod faults {
    use idem_redis::RedisStoreBuilder;

    use super::*;
    use crate::callers::until_it_succeeds;
    use crate::servers::{Monitors, PRIMARY};
    use crate::tls::at;

    /// Far fewer bytes than any system's certificates have.
    const LIMIT: u64 = 20_000;
    /// A little more than the shortest `timeout` after which Redis closes an idle connection.
    const IDLE: Duration = Duration::from_millis(1100);

    /// Returns how many bytes this thread has read from files.
    fn bytes_read() -> u64 {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
    }

    /// Returns how many bytes this thread reads until `engine` has connected to `address` three more times.
    async fn read_while_reconnecting(engine: &Engine, address: &Proxy) -> u64 {
        let attempts = || address.connections().accepted + address.connections().refused;
        let goal = attempts() + 3;
        let before = bytes_read();
        call_until(engine, || attempts() >= goal).await;
        bytes_read() - before
    }

    async fn assert_loads_elsewhere(engine: &Engine, address: &Proxy) {
        let at_first = read_while_reconnecting(engine, address).await;
        assert!(at_first > LIMIT, "the first attempt should load the system's certificates on this thread");
        let later = read_while_reconnecting(engine, address).await;
        assert!(later < LIMIT, "the runtime has read {later} bytes");
    }

    fn stores(server: &RedisServer, address: &Proxy) -> [RedisStore; 2] {
        let from_url = at(NAME, address.port()).root_certificates(authority(server)).build().unwrap();
        let pool = Pool::builder(manager(info(server, address))).build().unwrap();
        [from_url, RedisStore::new(pool)]
    }

    #[tokio::test]
    async fn a_server_that_is_down_does_not_stall_the_runtime() {
        let server = server();
        let address = listen(&server);
        for store in stores(&server, &address) {
            let engine = patient(store);
            address.refuse(true);
            assert_loads_elsewhere(&engine, &address).await;
            address.refuse(false);
            until_it_succeeds(&engine, "after").await;
        }
    }

    #[tokio::test]
    async fn a_demoted_server_does_not_stall_the_runtime() {
        let [primary, server] = [server(), server()];
        let address = listen(&server);
        for store in stores(&server, &address) {
            let engine = patient(store);
            run(&server, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
            assert_loads_elsewhere(&engine, &address).await;
            run(&server, "REPLICAOF NO ONE");
            until_it_succeeds(&engine, "after").await;
        }
    }

    /// Each connection then lasts for more than a second.
    #[tokio::test]
    async fn a_demoted_server_with_few_calls_does_not_stall_the_runtime() {
        let [primary, server] = [server(), server()];
        let address = listen(&server);
        let [store, _] = stores(&server, &address);
        let engine = patient(store);
        call(&engine, "before").await.unwrap();
        run(&server, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        let before = bytes_read();
        while address.connections().accepted < 3 {
            tokio::time::sleep(IDLE).await;
            call(&engine, "during").await.unwrap_err();
        }
        assert!(bytes_read() - before < LIMIT);
    }

    /// On another thread, a slow attempt would time out the call, and `RunUnprotected` would repeat its body.
    #[tokio::test]
    async fn young_connections_that_a_healthy_server_closes_are_replaced_on_the_runtime() {
        let server = server();
        let address = listen(&server);
        for store in stores(&server, &address) {
            let engine = patient(store);
            call(&engine, "order").await.unwrap();
            for idle in [Duration::ZERO, IDLE, IDLE] {
                tokio::time::sleep(idle).await;
                run(&server, "CLIENT KILL TYPE normal");
                let before = bytes_read();
                assert!(!call(&engine, "order").await.unwrap(), "the duplicate has run");
                assert!(bytes_read() - before > LIMIT, "after {idle:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_server_that_keeps_closing_connections_does_not_stall_the_runtime() {
        let server = server();
        let address = listen(&server);
        let [store, _] = stores(&server, &address);
        let engine = patient(store);
        let read_during_cuts = async || {
            let before = bytes_read();
            for _ in 0..5 {
                address.cut();
                until_it_succeeds(&engine, "order").await;
            }
            bytes_read() - before
        };
        assert!(read_during_cuts().await > LIMIT);
        assert!(read_during_cuts().await < LIMIT);
    }

    #[tokio::test]
    async fn a_sentinel_that_is_down_does_not_stall_the_runtime() {
        let primary = server();
        let monitors = Monitors::of(&primary);
        let down = Proxy::start(monitors.0[0].port()).unwrap();
        down.refuse(true);
        let mut urls = monitors.urls();
        urls[0] = url(&down);
        let store = RedisStoreBuilder::from_sentinels(urls, PRIMARY).unwrap().build().unwrap();
        assert_loads_elsewhere(&patient(store), &down).await;
    }

    #[tokio::test]
    async fn a_stable_connection_is_replaced_on_the_runtime() {
        let server = server();
        let address = listen(&server);
        let [store, _] = stores(&server, &address);
        let engine = patient(store);
        address.refuse(true);
        call(&engine, "during").await.unwrap_err();
        address.refuse(false);
        until_it_succeeds(&engine, "after").await;
        // Long enough for the store to forget the fault.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let before = bytes_read();
        address.cut();
        until_it_succeeds(&engine, "later").await;
        assert!(bytes_read() - before > LIMIT);
    }
}
