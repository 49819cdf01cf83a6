//! Handlers that charge unless a flag in Redis says that the order is paid. Only a stable provider key makes that safe.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use axum::{Router, routing::post};
use idem::testing::{Failure, Simulation, proxy};
use idem::{Attempt, idempotent};
use redis::{AsyncTypedCommands as _, Client, TypedCommands as _};
use test_support::RedisServer;
use tokio::net::TcpListener;

use crate::bank::assert_fails;

/// A provider that takes 20 ms, and charges once for each key.
struct Bank {
    address: SocketAddr,
    keys: Arc<Mutex<HashSet<String>>>,
}

impl Bank {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bank = Self { address: listener.local_addr().unwrap(), keys: Arc::default() };
        let keys = Arc::clone(&bank.keys);
        let charge = async move |key: String| {
            tokio::time::sleep(Duration::from_millis(20)).await;
            keys.lock().unwrap().insert(key);
        };
        tokio::spawn(axum::serve(listener, Router::new().route("/", post(charge))).into_future());
        bank
    }
}

fn provider_key(is_stable: bool) -> String {
    let attempt = Attempt::current();
    if is_stable { attempt.downstream_key("bank") } else { attempt.fence().to_string() }
}

async fn proxied(server: &RedisServer) -> Client {
    let address = proxy("redis", ("127.0.0.1", server.port())).await;
    Client::open(format!("redis://{address}")).unwrap()
}

#[idempotent(key = order, skip_all, detach)]
async fn pay(redis: &Client, bank: SocketAddr, order: &str, is_stable: bool) -> Result<()> {
    let mut flags = redis.get_multiplexed_async_connection().await?;
    if !flags.exists(order).await? {
        let client = reqwest::Client::builder().no_proxy().build()?;
        client.post(format!("http://{bank}")).body(provider_key(is_stable)).send().await?;
        flags.set(order, "paid").await?;
    }
    Ok(())
}

fn explore_detached(is_stable: bool) -> Result<usize, Failure> {
    let server = RedisServer::start().unwrap();
    Simulation::with_io(async |_| {
        server.command(&["FLUSHALL"]).unwrap();
        Bank::start().await
    })
    .app(async |_, bank| (proxied(&server).await, proxy("bank", bank.address).await))
    .explore(
        async |((redis, bank), _)| pay(redis, *bank, "order-1", is_stable).await,
        async |(_, bank), ()| assert_eq!(bank.keys.lock().unwrap().len(), 1, "not charged once"),
    )
}

#[test]
fn finds_a_flag_that_a_detached_call_sets_after_its_charge() {
    assert_fails(explore_detached(false), "left: 2");
}

#[test]
fn accepts_a_detached_call_with_a_stable_key() {
    explore_detached(true).unwrap();
}

#[idempotent(key = order, skip_all)]
async fn pay_blocking(redis: Client, order: u32, is_stable: bool) -> Result<()> {
    let key = provider_key(is_stable);
    let requests = move || {
        let mut redis = redis.get_connection()?;
        if !redis.exists(order)? {
            redis.sadd("charges", key)?;
            redis.set(order, "paid")?;
        }
        Ok(())
    };
    tokio::task::spawn_blocking(requests).await?
}

fn explore_blocking(is_stable: bool) -> Result<usize, Failure> {
    let server = RedisServer::start().unwrap();
    Simulation::with_io(async |_| server.command(&["FLUSHALL"]).unwrap())
        .app(async |_, _| proxied(&server).await)
        .explore(
            async |(redis, _)| pay_blocking(redis.clone(), 1, is_stable).await,
            async |_, ()| assert_eq!(server.command(&["SCARD", "charges"]).unwrap().int().unwrap(), 1),
        )
}

#[test]
fn finds_a_flag_that_a_blocking_client_sets_after_its_charge() {
    assert_fails(explore_blocking(false), "left: 2");
}

#[test]
fn accepts_a_blocking_client_with_a_stable_key() {
    explore_blocking(true).unwrap();
}
