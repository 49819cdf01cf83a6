//! Calls that are polled rarely, as by a slow loop over a buffered stream.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use idem_core::macros::ErrorWatch;
use idem_core::{CachedStore, Engine, ErrorKind, Policy, StoreErrorKind};
use tokio::time::{Instant, sleep};

use crate::support::server::{FAILS_OPEN, SECOND, Server, call, ran_once};
use crate::support::watched::{Fault, Watched, inject};

async fn poll_every<F: Future>(pause: Duration, future: F) -> F::Output {
    let mut future = Box::pin(future);
    loop {
        match future.as_mut().now_or_never() {
            Some(output) => return output,
            None => sleep(pause).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_polled_about_once_per_lease_runs_under_its_claim() {
    for policy in [FAILS_OPEN, Policy::new().at_most_once()] {
        for seconds in [25, 100] {
            let engine = Server::new(1, 1).engine(policy);
            assert!(ran_once(&poll_every(seconds * SECOND, call(engine, 0, SECOND)).await), "{seconds}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_claim_is_not_used_once_it_has_expired_and_is_withdrawn_if_its_call_is_dropped() {
    for is_dropped in [false, true] {
        let store = Watched::new();
        inject(&store.0.claims, &[Fault::LateReply(SECOND / 100)]);
        inject(&store.0.renewals, &[Fault::Refused; 500]);
        let engine = Engine::builder(store).policy(Policy::new().at_most_once()).build().unwrap();
        let mut late = Box::pin(call(engine.clone(), 0, SECOND));
        for _ in 0..2 {
            assert!(late.as_mut().now_or_never().is_none());
            sleep(40 * SECOND).await;
        }
        if is_dropped {
            drop(late);
        } else {
            assert_eq!(late.await.unwrap_err().kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
        }
        sleep(SECOND).await;
        assert!(ran_once(&call(engine, 0, SECOND).await), "{is_dropped}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_enclosing_route_notices_the_error_of_a_repeated_claim() {
    let store = Watched::new();
    inject(&store.0.claims, &[&[Fault::LateReply(SECOND / 100)], &[Fault::Refused; 10][..]].concat());
    let watch = ErrorWatch::new(true);
    let error = poll_every(40 * SECOND, watch.scope(call(Engine::new(store), 0, SECOND))).await.unwrap_err();
    assert_eq!((error.kind(), watch.has_error()), (ErrorKind::Store(StoreErrorKind::Unavailable), true));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_of_a_claim_that_was_not_polled_does_not_use_up_its_retry() {
    let store = Watched::new();
    inject(&store.0.claims, &[Fault::Dropped; 2]);
    assert!(ran_once(&poll_every(2 * SECOND, call(Engine::new(store), 0, SECOND)).await));
}

#[tokio::test(start_paused = true)]
async fn the_retry_of_a_claim_waits_for_a_store_that_sheds_it_but_makes_progress() {
    let store = Watched::new();
    let engine = Engine::new(store.clone());
    // One of these stores its result every 50 ms.
    let others = engine.clone();
    let others = stream::iter(1..100_u8).map(move |key| call(others.clone(), key.into(), SECOND / 20 * key.into()));
    tokio::spawn(others.buffer_unordered(100).count());
    sleep(SECOND / 100).await;
    inject(&store.0.claims, &[&[Fault::Dropped], &[Fault::Shed; 8][..]].concat());
    assert!(ran_once(&call(engine, 0, SECOND).await));
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_behind_a_cache_does_not_wait_for_a_claim_that_nobody_polls() {
    let store = CachedStore::new(Server::new(8, 5), 1 << 20, 60 * SECOND);
    let engine = Engine::builder(store).policy(FAILS_OPEN).build().unwrap();
    let mut unpolled = Box::pin(call(engine.clone(), 0, Duration::ZERO));
    assert!(unpolled.as_mut().now_or_never().is_none());
    let started = Instant::now();
    assert!(ran_once(&call(engine, 0, Duration::ZERO).await));
    assert!(started.elapsed() < SECOND * 6 / 10, "it waits for one try, {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn duplicates_behind_a_cache_share_one_slow_transfer_of_a_large_result() {
    let server = Server::new(16, 5);
    let policy = Policy::new().max_result(64 << 20);
    assert!(ran_once(&call(server.engine(policy), 0, Duration::ZERO).await));
    server.0.result_millis.store(1600, SeqCst);
    server.0.requests.store(0, SeqCst);

    let store = CachedStore::new(server.clone(), 1 << 20, 60 * SECOND);
    let engine = Engine::builder(store).policy(policy).build().unwrap();
    let duplicates = (0..12).map(async |index| {
        sleep(SECOND / 10 * index).await;
        call(engine.clone(), 0, Duration::ZERO).await
    });
    assert!(join_all(duplicates).await.into_iter().all(|result| result.unwrap().is_replayed()));
    assert_eq!(server.0.requests.load(SeqCst), 1);
}
