//! A stress test that mixes calls and faults, and checks that every record expires.

use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, Policy};
use rand::{RngExt as _, SeedableRng as _};
use test_support::{RedisServer, Reply};
use tokio::task::JoinSet;

use crate::fault_support::eventually;
use crate::support::{LEASE, engine_with, keys, pttl, server};

const RETENTION: Duration = Duration::from_secs(2);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Makes a call that succeeds, fails, panics or is cancelled. There are few keys, so that calls conflict.
async fn call(engine: Engine, number: u64) -> Result<(), Failure> {
    let mut random = rand::rngs::StdRng::seed_from_u64(number);
    let key = random.random_range(0..200);
    let payload = u8::from(random.random_ratio(1, 20));
    let busy = Duration::from_millis(random.random_range(0..20));
    let call = engine.operation("storm").key(&key).fingerprint(&payload);
    let call = call.run(async move |_| -> Result<u64, Failure> {
        tokio::time::sleep(busy).await;
        match number % 4 {
            0 | 1 => Ok(number),
            2 => Err("failed".into()),
            _ => std::panic::resume_unwind(Box::new("boom")),
        }
    });
    let limit = if random.random_ratio(1, 4) { busy / 2 } else { Duration::from_secs(10) };
    let ended = tokio::time::timeout(limit, call).await?;
    ended.map(drop)
}

/// Asserts that every key has a bounded TTL, and counts the keys. A key may expire between `KEYS` and `PTTL`.
fn check_ttls(server: &RedisServer) -> usize {
    let Reply::Array(all) = server.command(&["KEYS", "*"]).expect("KEYS") else { panic!("no array") };
    let longest = i64::try_from((RETENTION + Duration::from_secs(1)).as_millis()).expect("milliseconds");
    for key in all.iter().filter_map(Reply::text) {
        let ttl = pttl(server, &key);
        assert!(ttl == -2 || (0..=longest).contains(&ttl), "{key}: {ttl} ms");
    }
    all.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_expires_after_a_storm_of_calls() {
    let server = Arc::new(server());
    let policy = Policy::new().lease(LEASE).retention(RETENTION);
    let engines = [engine_with(&server, policy), engine_with(&server, policy)];
    let mut running = JoinSet::new();
    let mut outcomes = [0; 2];
    let mut most = 0;
    for number in 0..1000 {
        if running.len() >= 50 {
            let ended = running.join_next().await.expect("a running call");
            outcomes[usize::from(matches!(ended, Ok(Ok(()))))] += 1;
        }
        match number % 100 {
            30 => drop(server.command(&["SCRIPT", "FLUSH"]).expect("SCRIPT FLUSH")),
            60 => drop(server.command(&["CLIENT", "KILL", "TYPE", "normal"]).expect("CLIENT KILL")),
            90 => most = most.max(check_ttls(&server)),
            _ => {}
        }
        running.spawn(call(engines[usize::from(number % 3 == 0)].clone(), number));
    }
    while let Some(ended) = running.join_next().await {
        outcomes[usize::from(matches!(ended, Ok(Ok(()))))] += 1;
    }
    most = most.max(check_ttls(&server));
    assert!(outcomes.iter().all(|count| *count > 100) && most > 50, "{outcomes:?}, {most} keys");
    eventually("no key is left", || keys(&server) == 0).await;
}
