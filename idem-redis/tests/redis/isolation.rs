//! Requests that wait for one server, or for a slow link, do not block other requests.

use std::time::Duration;

use futures_util::future::join_all;
use idem_core::{CachedStore, Engine, Error};
use idem_redis::RedisStore;
use test_support::{Cluster, Direction, Proxy};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::callers::{MAX_WAIT, call, record_of};
use crate::servers::{server, without_timeouts};

#[tokio::test]
async fn calls_that_wait_for_a_frozen_primary_hold_up_no_other_shard() {
    let cluster = Cluster::start(3, 0).unwrap();
    let store = CachedStore::new(RedisStore::from_url(&cluster.masters[0].url()).unwrap(), 1 << 20, MAX_WAIT);
    let engine = Engine::builder(store).store_timeout(Duration::from_hours(1)).build().unwrap();
    engine.ready().await.unwrap();
    let (frozen, healthy): (Vec<_>, Vec<_>) =
        (0..600).map(|key| key.to_string()).partition(|key| cluster.master_of(&record_of(key)).unwrap() == 0);
    cluster.masters[0].freeze().unwrap();
    tokio::select! {
        biased;
        _ = join_all(frozen.iter().map(|key| call(&engine, key))) => panic!("a frozen server replied"),
        served = timeout(MAX_WAIT, join_all(healthy.iter().map(|key| call(&engine, key)))) => {
            assert!(served.expect("the frozen shard holds every slot").into_iter().all(Result::unwrap));
        }
    }
}

#[tokio::test]
async fn a_small_call_passes_large_results_on_a_slow_link() {
    let server = server();
    let link = Proxy::start(server.port()).unwrap();
    let engine = without_timeouts(RedisStore::from_url(&link.url()).unwrap());
    let (end, ends) = watch::channel(());
    let (began, mut beginning) = mpsc::unbounded_channel();
    let mut large = Vec::new();
    for key in 0..250 {
        let mut ends = ends.clone();
        let began = began.clone();
        large.push(tokio::spawn(engine.operation("large").key(&key).run(async move |_| {
            began.send(()).unwrap();
            ends.changed().await.unwrap_err();
            began.send(()).unwrap();
            Ok::<_, Error>("x".repeat(16 << 10))
        })));
        beginning.recv().await.unwrap();
    }
    link.throttle(Direction::ToServer, 5_000_000);
    drop(end);
    for _ in &large {
        beginning.recv().await.unwrap();
    }
    assert!(call(&engine, "small").await.unwrap());
    let stored = large.iter().filter(|call| call.is_finished()).count();
    assert!(stored < 150, "{stored} large results went first");
}
