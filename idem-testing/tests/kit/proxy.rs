//! Handlers that reach real servers through `proxy`.

mod http;
mod postgres;
mod races;
mod redis;
mod runs;
mod unused;

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

use idem::testing::{Simulation, error_point, proxy};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::bank::assert_fails;

/// Starts a server that returns what it has received, once its client has stopped sending.
async fn echo_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut bytes = Vec::new();
                client.read_to_end(&mut bytes).await?;
                client.write_all(&bytes).await
            });
        }
    });
    address
}

async fn echo(address: SocketAddr, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(bytes).await?;
    socket.shutdown().await?;
    let mut reply = vec![0; bytes.len()];
    socket.read_exact(&mut reply).await?;
    Ok(reply)
}

fn with_echo() -> Simulation<'static, (SocketAddr, SocketAddr)> {
    Simulation::with_io(async |_| echo_server().await).app(async |_, server| proxy("echo", server).await)
}

#[tokio::test]
async fn forwards_a_large_message_and_its_end_to_a_host_name() {
    let address = proxy("echo", ("localhost", echo_server().await.port())).await;
    let bytes: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    assert!(echo(address, &bytes).await.unwrap() == bytes);
}

#[test]
fn loses_each_request_and_each_reply_once() {
    let errors = Cell::new(0);
    let call = async |(address, _): &(SocketAddr, _)| {
        let both = async { echo(*address, &echo(*address, b"a").await?).await };
        both.await.inspect_err(|_| errors.set(errors.get() + 1))
    };
    with_echo().explore(call, async |_, reply| assert_eq!(reply, b"a")).unwrap();
    assert_eq!(errors.get(), 4);
}

#[test]
fn delays_only_replies_and_adds_no_fault_to_a_slow_one() {
    let timeouts = Cell::new(0);
    let call = async |(address, _): &(SocketAddr, _)| {
        if let Ok(reply) = tokio::time::timeout(Duration::from_secs(3), echo(*address, b"a")).await {
            return reply;
        }
        timeouts.set(timeouts.get() + 1);
        // This request overtakes the slow reply.
        echo(*address, b"a").await
    };
    with_echo().delay(Duration::from_secs(5)).explore(call, async |_, _| {}).unwrap();
    assert_eq!(timeouts.get(), 1);
}

/// Only a sample of other points is delayed, so a talkative database could otherwise hide the one reply that matters.
#[test]
fn delays_every_reply_of_a_long_call() {
    const DELAY: Duration = Duration::from_millis(100);
    let call = async |(address, _): &(SocketAddr, _)| {
        let mut latencies = Vec::new();
        for _ in 0..40 {
            let sent = Instant::now();
            echo(*address, b"a").await?;
            latencies.push(sent.elapsed());
        }
        io::Result::Ok(latencies)
    };
    let result = with_echo().explore(call, async |_, latencies| assert!(latencies[1] < DELAY, "the second was slow"));
    assert_fails(result, "the second was slow");
}

#[test]
fn a_slow_server_finishes_its_request_before_the_retry_looks_for_it() {
    let simulation = Simulation::with_io(async |_| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bank = (listener.local_addr().unwrap(), Arc::new(AtomicU32::new(0)));
        let charges = Arc::clone(&bank.1);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Ok(request) = client.read_u8().await else { continue };
                tokio::time::sleep(Duration::from_millis(100)).await;
                charges.fetch_add(1, SeqCst);
                let _ = client.write_u8(request).await;
            }
        });
        bank
    });
    let result = simulation.app(async |_, (bank, _)| proxy("bank", bank).await).explore(
        async |(address, (_, charges))| {
            if charges.load(SeqCst) == 0 {
                echo(*address, b"a").await?;
            }
            io::Result::Ok(())
        },
        async |(_, (_, charges)), ()| assert_eq!(charges.load(SeqCst), 1),
    );
    result.unwrap();
}

#[test]
fn a_server_that_never_closes_its_connections_does_not_hang_a_run() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let simulation = Simulation::with_io(async |_| ()).app(async |_, ()| {
        let address = proxy("silent", silent.local_addr().unwrap()).await;
        TcpStream::connect(address).await.unwrap()
    });
    simulation.explore(async |_| error_point("working").await, async |_, ()| {}).unwrap();
}

#[test]
fn reports_a_server_that_is_not_running() {
    // This keeps the port from other tests, but does not listen.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = reserved.local_addr().unwrap();
    for server in [address.to_string(), format!("postgres://app:hunter2@{address}/shop")] {
        let simulation = Simulation::with_io(async |_| ()).app(async |_, ()| proxy("db", &server).await);
        let failure = simulation.explore(async |_| Ok::<_, ()>(()), async |_, ()| {}).unwrap_err().to_string();
        assert!(failure.contains(r#"the proxy "db" cannot connect to its server"#), "{failure}");
        assert!(!failure.contains("hunter2"), "{failure}");
    }
}

#[test]
fn rejects_a_proxy_in_the_setup() {
    let simulation = Simulation::with_io(async |_| proxy("echo", echo_server().await).await);
    let result = simulation.explore(async |address| echo(*address, b"a").await, async |_, _| {});
    assert_fails(result, "call `proxy` in `Simulation::app`");
}
