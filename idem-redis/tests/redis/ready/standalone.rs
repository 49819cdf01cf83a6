//! The errors that `Engine::ready` reports for a server that can't serve calls.

use std::time::Duration;

use idem::{Engine, Error, Outcome, RedisStore};
use test_support::{RedisServer, free_port};

use crate::fault_support::{assign_all_slots, cluster_without_slots};
use crate::outages::Panics;
use crate::secrets::Log;
use crate::support::{patient, pool, server};

async fn ready_error(store: RedisStore) -> String {
    let error = Engine::new(store).ready().await.expect_err("it can't serve calls");
    let message = error.to_string();
    assert!(!message.contains('\n'), "{message}");
    assert_eq!(format!("{error:?}"), message, "`main` shows it this way");
    message
}

async fn ready_error_at(url: &str) -> String {
    ready_error(RedisStore::from_url(url).expect("a URL")).await
}

#[tokio::test]
async fn a_server_that_can_serve_calls_is_ready() {
    let engine = Engine::new(RedisStore::from_url(&server().url()).expect("a URL"));
    engine.ready().await.expect_err("the server has stopped");
    let server = server();
    Engine::new(RedisStore::from_url(&server.url()).expect("a URL")).ready().await.expect("ready");
    Engine::new(RedisStore::new(pool(&server, 1))).ready().await.expect("ready");
    Engine::in_memory().ready().await.expect("ready");
    assert_eq!(server.command(&["DBSIZE"]).expect("DBSIZE").int(), Some(0), "`ready` leaves no keys");
}

#[tokio::test]
async fn ready_reports_each_misconfiguration_in_one_line() {
    let server = server();
    let url = server.url();
    let user = "ACL SETUSER app on >password ~idem:* -@all +get +info";
    server.accepts(&user.split(' ').collect::<Vec<_>>()).expect("ACL");
    let with = |user: &str| url.replace("redis://", &format!("redis://{user}@"));
    assert!(ready_error_at(&with("app:wrong")).await.contains("WRONGPASS; check the user and the password"));
    assert!(ready_error_at(&with("app:password")).await.contains("NOPERM; the user needs the ACL permissions in"));

    let replica = self::server();
    replica.accepts(&["REPLICAOF", "127.0.0.1", &server.port().to_string()]).expect("REPLICAOF");
    assert!(ready_error_at(&replica.url()).await.contains("this is a replica"));

    let node = cluster_without_slots();
    assign_all_slots(&node);
    assert!(ready_error(RedisStore::new(pool(&node, 1))).await.contains("use RedisStore::from_url instead of a pool"));

    server.kill().expect("a kill");
    assert_eq!(
        ready_error_at(&url).await,
        format!("cannot connect to Redis at 127.0.0.1:{}: connection refused", server.port())
    );
}

/// Opens a TLS port in addition to the server's plain one.
fn tls_port(server: &RedisServer) -> u16 {
    let port = free_port().expect("a port");
    server.accepts(&["CONFIG", "SET", "tls-port", &port.to_string()]).expect("a TLS port");
    port
}

/// A server with a port for TLS, whose certificate is at [`certificate`], and that port.
fn server_with_tls() -> (RedisServer, u16) {
    let server = RedisServer::builder()
        .option("tls-cert-file", &certificate())
        .option("tls-key-file", &certificate().replace("certificate", "key"))
        .option("tls-auth-clients", "no")
        .start()
        .expect("a private redis-server");
    let port = tls_port(&server);
    (server, port)
}

fn certificate() -> String {
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/tls/certificate.pem").to_owned()
}

#[tokio::test]
async fn ready_suggests_rediss_for_a_tls_port() {
    let (_server, port) = server_with_tls();
    assert!(ready_error_at(&format!("redis://127.0.0.1:{port}")).await.contains("write rediss://"));
}

const TLS_URL: &str = "IDEM_TEST_TLS_URL";

/// The child of the test below, which trusts the server's certificate.
#[tokio::test]
async fn child_that_calls_over_tls() {
    let Ok(url) = std::env::var(TLS_URL) else { return };
    let engine = patient(RedisStore::from_url(&url).expect("a URL")).build().expect("an engine");
    engine.ready().await.expect("ready");
    for is_replayed in [false, true] {
        let call = engine.operation("charge").key("k").fingerprint(&());
        let outcome = call.run(async |_| Ok::<_, Error>(Outcome::from(7))).await.expect("an outcome");
        assert_eq!((*outcome, outcome.is_replayed()), (7, is_replayed));
    }
}

#[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
#[tokio::test]
async fn calls_run_over_tls() {
    use crate::support::{child, keys};

    let (server, port) = server_with_tls();
    let url = format!("rediss://127.0.0.1:{port}");
    let message = ready_error_at(&url).await;
    assert!(message.contains("certificate"), "{message}");
    let mut child = child("ready::standalone::child_that_calls_over_tls", TLS_URL, &url);
    let ended = child.env("SSL_CERT_FILE", certificate()).output().expect("the child runs");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    assert_eq!(keys(&server), 1);
}

#[tokio::test]
async fn ready_reports_a_missing_crypto_provider() {
    let server = server();
    let recorder = Panics("Could not automatically determine the process-level CryptoProvider");
    let _guard = metrics::set_default_local_recorder(&recorder);
    assert!(ready_error_at(&server.url()).await.contains("install_default()"));
}

#[tokio::test]
async fn a_server_that_may_evict_records_is_ready_with_a_warning() {
    let log = Log::default();
    let _logged = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let server = RedisServer::builder().option("maxmemory-policy", "volatile-lru").start();
    let server = server.expect("a private redis-server");
    Engine::new(RedisStore::from_url(&server.url()).expect("a URL")).ready().await.expect("ready");
    assert!(log.text().contains("set maxmemory-policy to noeviction"));
}

#[tokio::test]
async fn an_error_that_main_returns_has_its_name_and_a_remedy() {
    #[idem::idempotent(key = order)]
    async fn charge(order: u32) -> Result<u32, Error> {
        Ok(order)
    }
    let server = RedisServer::builder().option("requirepass", "secret").start().expect("a private redis-server");
    let engine = Engine::builder(RedisStore::from_url(&server.url()).expect("a URL"));
    let engine = engine.store_timeout(Duration::from_secs(30)).build().expect("an engine");
    let zero_timeout = Engine::builder(idem::MemoryStore::new()).store_timeout(Duration::ZERO);
    let errors: [(Box<dyn std::error::Error>, _); 5] = [
        (RedisStore::from_url("secret.internal:6379").unwrap_err().into(), ["Url", "expected the form redis://"]),
        (zero_timeout.build().unwrap_err().into(), ["StoreTimeout", "between 10 ms and one hour"]),
        (idem::call::AlreadyInstalled.into(), ["AlreadyInstalled", "only once"]),
        (charge(1).await.unwrap_err().into(), ["NoEngine", "call `idem::install`"]),
        (idem::with_engine(engine, charge(1)).await.unwrap_err().into(), ["Denied", "check the user and the password"]),
    ];
    for (error, expected) in errors {
        let printed = format!("{error:?}");
        assert!(expected.iter().all(|text| printed.contains(text)) && !printed.contains("secret"), "{printed}");
    }
    assert_eq!(format!("{:?}", idem::ErrorKind::NoEngine), "NoEngine");
}
