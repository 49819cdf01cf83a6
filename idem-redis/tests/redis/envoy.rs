//! Envoy's Redis proxy, which replies with errors of its own when a server behind it fails.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use idem_core::{Durability, Engine, Error, ErrorKind, Store as _, StoreErrorKind};
use idem_redis::RedisStore;
use test_support::RedisServer;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::callers::{MAX_WAIT, call};
use crate::servers::{patient, run, server};

const KEY: &str = "proxied-order";

/// A mock that forwards every command. While it has `faults` left, it replies with `error` to those that contain `word`.
struct Envoy {
    word: &'static str,
    error: &'static str,
    faults: AtomicU32,
    connections: AtomicU32,
    /// Whether `INFO` reports cluster mode for a standalone server, as Envoy 1.40 does.
    reports_cluster: AtomicBool,
}

impl Envoy {
    fn new(word: &'static str, error: &'static str, faults: u32) -> Arc<Self> {
        Arc::new(Self { word, error, faults: faults.into(), connections: 0.into(), reports_cluster: false.into() })
    }

    async fn store(self: &Arc<Self>, server: &RedisServer) -> RedisStore {
        RedisStore::from_url(&self.listen(server).await).unwrap()
    }

    /// Returns the proxy's URL.
    async fn listen(self: &Arc<Self>, server: &RedisServer) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let target = server.port();
        let envoy = Arc::clone(self);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                envoy.connections.fetch_add(1, SeqCst);
                tokio::spawn(Arc::clone(&envoy).relay(client, target));
            }
        });
        url
    }

    async fn relay(self: Arc<Self>, client: TcpStream, target: u16) -> io::Result<()> {
        let mut client = BufReader::new(client);
        let mut server = BufReader::new(TcpStream::connect(("127.0.0.1", target)).await?);
        loop {
            let request = read_value(&mut client).await?;
            server.write_all(&request).await?;
            let mut reply = read_value(&mut server).await?;
            if String::from_utf8_lossy(&request).contains(self.word) && self.faults.load(SeqCst) > 0 {
                self.faults.fetch_sub(1, SeqCst);
                reply = format!("-{}\r\n", self.error).into_bytes();
            }
            if self.reports_cluster.load(SeqCst) && String::from_utf8_lossy(&reply).contains("redis_mode:") {
                reply = b"$20\r\nredis_mode:cluster\r\n\r\n".to_vec();
            }
            client.write_all(&reply).await?;
        }
    }
}

/// Returns the bytes of one RESP2 value.
async fn read_value(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    let mut missing = 1;
    while missing > 0 {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        value.extend(line.bytes());
        missing -= 1;
        let (kind, length) = line.split_at_checked(1).ok_or(io::ErrorKind::UnexpectedEof)?;
        match (kind, length.trim().parse::<u64>()) {
            ("*", Ok(length)) => missing += length,
            ("$", Ok(length)) => _ = stream.take(length + 2).read_to_end(&mut value).await?,
            _ => {}
        }
    }
    Ok(value)
}

async fn pay(engine: &Engine, runs: &Cell<u32>) -> Result<(), ErrorKind> {
    let body = async |_| {
        runs.set(runs.get() + 1);
        Ok::<_, Error>(())
    };
    engine.operation("pay").key(KEY).at_most_once().run(body).await.map_err(|error| error.kind())
}

#[tokio::test]
async fn a_claim_that_may_have_been_forwarded_is_withdrawn() {
    for error in ["upstream failure", "upstream protocol error"] {
        let server = server();
        let envoy = Envoy::new(KEY, error, u32::MAX);
        let engine = patient(envoy.store(&server).await);
        let runs = Cell::new(0);
        assert_eq!(pay(&engine, &runs).await, Err(ErrorKind::Store(StoreErrorKind::Ambiguous)), "{error}");
        envoy.faults.store(0, SeqCst);
        let began = Instant::now();
        while pay(&engine, &runs).await.is_err() {
            assert!(began.elapsed() < MAX_WAIT, "the key stays blocked after {error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(runs.get(), 1);
    }
}

#[tokio::test]
async fn a_forwarded_claim_is_retried_on_the_same_connection() {
    let server = server();
    let envoy = Envoy::new(KEY, "upstream failure", 1);
    let engine = patient(envoy.store(&server).await);
    assert!(call(&engine, "other").await.unwrap());
    let connections = envoy.connections.load(SeqCst);
    assert!(call(&engine, KEY).await.unwrap());
    assert_eq!(envoy.connections.load(SeqCst), connections);
}

#[tokio::test]
async fn a_lasting_failure_leaves_no_further_claims_to_withdraw() {
    let server = server();
    let engine = patient(Envoy::new(KEY, "upstream failure", u32::MAX).store(&server).await);
    pay(&engine, &Cell::new(0)).await.unwrap_err();
    for number in 0..10 {
        let error = call(&engine, &format!("{KEY}-{number}")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
    }
    assert_eq!(server.command(&["DBSIZE"]).unwrap().int(), Some(1), "only the first claim was sent");
    assert!(call(&engine, "another shard's key").await.unwrap());
}

#[tokio::test]
async fn other_errors_are_not_ambiguous() {
    let server = server();
    for error in ["no upstream host", "invalid request", "unsupported command 'SET'", "upstream busy", "other failure"]
    {
        let engine = patient(Envoy::new(KEY, error, u32::MAX).store(&server).await);
        assert_eq!(pay(&engine, &Cell::new(0)).await, Err(ErrorKind::Store(StoreErrorKind::Unavailable)), "{error}");
    }
}

/// Recent versions send `INFO` to every shard, and fail it if any of them fails.
#[tokio::test]
async fn a_failed_shard_does_not_fail_calls_to_other_shards() {
    let server = server();
    let store = Envoy::new("INFO", "upstream failure", u32::MAX).store(&server).await;
    store.preflight(Durability::Acknowledged).await.unwrap();
    assert!(call(&patient(store), KEY).await.unwrap());
}

#[tokio::test]
async fn ready_names_a_proxy_that_reports_cluster_mode() {
    let server = server();
    let envoy = Envoy::new("CLUSTER", "ERR unknown command", u32::MAX);
    envoy.reports_cluster.store(true, SeqCst);
    let url = envoy.listen(&server).await;
    let engines = || {
        let pool = deadpool_redis::Config::from_url(&url).create_pool(None).unwrap();
        [RedisStore::from_url(&url).unwrap(), RedisStore::new(pool)].map(patient)
    };
    for engine in engines() {
        let error = engine.ready().await.unwrap_err().to_string();
        assert!(error.contains("a proxy such as Envoy"), "{error}");
        call(&engine, KEY).await.unwrap();
    }
    run(&server, "ACL SETUSER default -info");
    for engine in engines() {
        engine.ready().await.unwrap();
    }
}
