//! Starts and stops an example HTTP service. The tests of idem-http use this file for actix-web.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use test_support::{Example, RedisServer, Reply, Signal, expect_within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const REQUESTS_PER_PATH: usize = 16;

/// Checks that requests finish after SIGTERM, even if their clients have disconnected, and that the next process
/// replays them.
pub async fn check_deploys(example: &str, paths: [&str; 2], json: &str) {
    let redis = RedisServer::start().expect("a Redis");
    let start = || Example::start(example, &["127.0.0.1:0"], &redis).expect("the example starts");
    // Returns once every request has a record, so the server has accepted them all.
    let send = async |service: &Example, prefix: &str| {
        let address = service.lines(1).expect("an address")[0].replace("listening on ", "");
        let mut sockets = Vec::new();
        for (number, path) in paths.repeat(REQUESTS_PER_PATH).into_iter().enumerate() {
            sockets.push(post(&address, path, &format!("{prefix}-{number}"), json).await);
        }
        expect_within(Duration::from_mins(1), || {
            let records = redis.command(&["KEYS", &format!("*{prefix}-*")]);
            matches!(records, Ok(Reply::Array(keys)) if keys.len() == sockets.len())
        });
        sockets
    };

    let service = start();
    let sockets = send(&service, "waiting").await;
    service.stop(Signal::TERM).expect("a graceful shutdown");
    expect_success(sockets, false).await;

    // No connection stays open, so only the engine keeps the process alive.
    let service = start();
    for socket in send(&service, "gone").await {
        // actix-web treats an orderly close as a half-close, and notices only a reset.
        socket.set_zero_linger().expect("a socket option");
    }
    service.stop(Signal::TERM).expect("a graceful shutdown");

    let service = start();
    for prefix in ["waiting", "gone"] {
        expect_success(send(&service, prefix).await, true).await;
    }
    service.stop(Signal::INT).expect("a graceful shutdown");
}

/// Checks that the service warns if it has no Redis, and does not listen if its Redis is unusable.
pub fn check_startup(example: &str) {
    // The address is taken, so the service exits when it tries to listen.
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut command = Command::new(test_support::target::example(example));
    command.arg(taken.local_addr().expect("an address").to_string()).env_remove("CHECKOUT_DATABASE_URL");
    command.env("IDEM_PREFIX", "shop-test");
    let stderr = |command: &mut Command| {
        let output = command.output().expect("the example starts");
        String::from_utf8(output.stderr).expect("text")
    };

    let redis = RedisServer::start().expect("a Redis");
    let wrong_user = redis.url().replace("//", "//nobody:secret@");
    let unusable = stderr(command.env("REDIS_URL", wrong_user));
    assert!(unusable.contains("Error") && !unusable.contains("in use"), "{unusable}");

    let unset = stderr(command.env_remove("REDIS_URL"));
    assert!(unset.contains("in memory") && unset.contains("in use"), "{unset}");
}

async fn post(address: &str, path: &str, key: &str, json: &str) -> TcpStream {
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\nauthorization: Bearer token-of-acme\r\n\
         idempotency-key: {key}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{json}",
        json.len()
    );
    let mut socket = TcpStream::connect(address).await.expect("a connection");
    socket.write_all(request.as_bytes()).await.expect("the request is sent");
    socket
}

async fn expect_success(sockets: Vec<TcpStream>, is_replay: bool) {
    for mut socket in sockets {
        let mut response = String::new();
        socket.read_to_string(&mut response).await.expect("a response");
        assert!(response.starts_with("HTTP/1.1 20"), "{response}");
        assert_eq!(response.contains("idempotent-replayed: true"), is_replay, "{response}");
    }
}
