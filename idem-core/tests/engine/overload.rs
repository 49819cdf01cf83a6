//! Bursts queue for admission, and deferred writes preserve outcomes during outages.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use idem_core::metrics::UNRECORDED;
use idem_core::record::Kept;
use idem_core::{
    Codec, DecodeError, EncodeError, Error, ErrorKind, Errors, Keepable, OnConflict, Policy, StoreErrorKind,
};
use metrics_util::debugging::DebuggingRecorder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::measured::Measured;
use crate::support::server::{FAILS_OPEN, SECOND, Server, burst, call, ran_once, results};

#[tokio::test(start_paused = true)]
async fn a_burst_completes_with_two_requests_per_call() {
    // A slow server, a fast one, and a distant one.
    for (workers, millis) in [(1, 2), (20, 4), (100_000, 150)] {
        let server = Server::new(workers, millis);
        let results = results(burst(&server.engine(Policy::new()), 0..3000, Duration::ZERO)).await;
        assert!(results.iter().all(ran_once), "{workers} workers");
        assert_eq!(server.0.requests.load(SeqCst), 6000, "{workers} workers");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_completes_on_a_store_that_sheds_requests() {
    let server = Server::new(1, 8);
    server.0.sheds.store(true, SeqCst);
    assert!(results(burst(&server.engine(FAILS_OPEN), 0..500, Duration::ZERO)).await.iter().all(ran_once));
}

#[tokio::test(start_paused = true)]
async fn the_limit_grows_after_the_store_has_moved_further_away() {
    let server = Server::new(100_000, 1);
    let engine = server.engine(Policy::new());
    assert!(ran_once(&call(engine.clone(), usize::MAX, Duration::ZERO).await));
    server.0.millis.store(200, SeqCst);
    let began = Instant::now();
    assert!(results(burst(&engine, 0..3000, Duration::ZERO)).await.iter().all(ran_once));
    // With 64 slots, this takes 19 s.
    assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_limit_grows_on_a_link_with_jitter() {
    let server = Server::new(100_000, 220);
    server.0.has_jitter.store(true, SeqCst);
    let began = Instant::now();
    assert!(results(burst(&server.engine(Policy::new()), 0..3000, Duration::ZERO)).await.iter().all(ran_once));
    // With 64 slots, this takes 19 s.
    assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unpolled_calls_do_not_hold_every_slot_after_slow_replies() {
    let server = Server::new(100_000, 1);
    let engine = server.engine(Policy::new());
    results(burst(&engine, 0..1000, Duration::ZERO)).await;
    let mut unpolled: Vec<_> = (1000..3000).map(|key| Box::pin(call(engine.clone(), key, Duration::ZERO))).collect();
    server.0.millis.store(450, SeqCst);
    for call in &mut unpolled {
        assert!(futures_util::FutureExt::now_or_never(call).is_none());
    }
    sleep(10 * SECOND).await;
    server.0.millis.store(1, SeqCst);
    assert!(ran_once(&timeout(5 * SECOND, call(engine, 3000, Duration::ZERO)).await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn bodies_that_end_together_all_store_their_results() {
    let server = Server::new(4, 2);
    let end = Instant::now() + 4 * SECOND;
    let engine = server.engine(Policy::new());
    let call = |key: usize| {
        tokio::spawn(engine.operation("job").key(&key).run(async move |_| {
            tokio::time::sleep_until(end).await;
            Ok(1.into())
        }))
    };
    assert!(results((0..1900).map(call).collect()).await.iter().all(ran_once));
    assert_eq!(server.0.requests.load(SeqCst), 3800);
}

#[tokio::test(start_paused = true)]
async fn results_and_renewals_pass_the_waiting_claims() {
    let engine = Server::new(1, 1).engine(Policy::new().lease(2 * SECOND));
    let began = Instant::now();
    let early = tokio::spawn(call(engine.clone(), usize::MAX, 3 * SECOND));
    sleep(SECOND).await;
    let calls = burst(&engine, 0..5000, Duration::ZERO);
    assert!(ran_once(&early.await.unwrap()));
    assert!(began.elapsed() < 4 * SECOND && !calls[4000].is_finished(), "{:?}", began.elapsed());
    assert!(results(calls).await.iter().all(ran_once));
}

#[tokio::test(start_paused = true)]
async fn long_bodies_and_nested_calls_hold_no_slot() {
    let engine = Server::new(20, 1).engine(Policy::new());
    let began = Instant::now();
    let outer = |key: usize| {
        let inner = call(engine.clone(), key, 60 * SECOND);
        tokio::spawn(engine.operation("outer").key(&key).run(async move |_| Ok((*inner.await?).into())))
    };
    assert!(results((0..3000).map(outer).collect()).await.iter().all(ran_once));
    assert!(began.elapsed() < 62 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_not_polled_do_not_block_others() {
    let engine = Server::new(100, 1).engine(Policy::new());
    let began = Instant::now();
    let mut calls = stream::iter(0..3000).map(|key| call(engine.clone(), key, Duration::ZERO)).buffer_unordered(3000);
    for key in 3000..3020 {
        assert!(ran_once(&calls.next().await.unwrap()));
        assert!(ran_once(&call(engine.clone(), key, Duration::ZERO).await));
    }
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_keep_their_order_and_leave_no_trace_if_cancelled() {
    let server = Server::new(1, 2);
    let engine = server.engine(Policy::new());
    let calls = burst(&engine, 0..3000, Duration::ZERO);
    sleep(SECOND).await;
    calls[1000..].iter().for_each(JoinHandle::abort);
    sleep(SECOND).await;
    let finished: Vec<_> = calls[..1000].iter().map(JoinHandle::is_finished).collect();
    assert!(finished[0] && !finished[999] && finished.is_sorted_by(|a, b| a >= b));
    join_all(calls).await;
    assert_eq!(engine.shutdown(10 * SECOND).await, 0);
    assert_eq!((server.0.requests.load(SeqCst), server.records().await), (2000, 1000));
}

#[tokio::test(start_paused = true)]
async fn a_burst_fails_in_about_one_timeout_if_the_store_is_silent() {
    for policy in [Policy::new(), FAILS_OPEN] {
        let server = Server::new(1, 1);
        let began = Instant::now();
        server.0.is_silent.store(true, SeqCst);
        let results = results(burst(&server.engine(policy), 0..5000, Duration::ZERO)).await;
        assert!(results.iter().all(|result| match result {
            Ok(outcome) => policy == FAILS_OPEN && **outcome == 0,
            Err(error) => policy != FAILS_OPEN && error.is_retryable(),
        }));
        assert!(began.elapsed() < SECOND * 11 / 10, "{:?}", began.elapsed());
        assert!(server.0.requests.load(SeqCst) < 500);
    }
}

/// Lets three seconds pass while the runtime's global queue is long.
async fn backlog() {
    // Tasks from another thread join the global queue, of which each `advance` runs only a few.
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| drop(scope.spawn(|| (0..50_000).for_each(|_| drop(runtime.spawn(async {}))))));
    for _ in 0..300 {
        tokio::time::advance(SECOND / 100).await;
    }
    assert!(runtime.metrics().global_queue_depth() > 10_000);
}

#[tokio::test(start_paused = true)]
async fn timeouts_during_a_backlog_of_tasks_are_an_outage_only_if_they_outlast_it() {
    for (is_outage, attempt) in [(false, 1), (true, 0)] {
        let server = Server::new(100, 1);
        server.0.is_silent.store(true, SeqCst);
        let calls = burst(&server.engine(FAILS_OPEN), 0..200, Duration::ZERO);
        sleep(SECOND / 10).await;
        backlog().await;
        server.0.is_silent.store(is_outage, SeqCst);
        assert!(results(calls).await.into_iter().all(|result| *result.unwrap() == attempt), "{is_outage}");
    }
}

#[tokio::test(start_paused = true)]
async fn beyond_the_wait_limit_a_call_fails_and_does_not_run_unprotected() {
    let server = Server::new(1, 4);
    let began = Instant::now();
    let results = results(burst(&server.engine(FAILS_OPEN), 0..5000, Duration::ZERO)).await;
    let (ran, shed): (Vec<_>, Vec<_>) = results.into_iter().partition(ran_once);
    assert!((3500..4000).contains(&ran.len()), "{}", ran.len());
    let unavailable = ErrorKind::Store(StoreErrorKind::Unavailable);
    assert!(shed.iter().all(|shed| shed.as_ref().is_err_and(|error| error.kind() == unavailable)));
    assert!((30 * SECOND..32 * SECOND).contains(&began.elapsed()));
    assert_eq!(server.records().await, ran.len());
}

#[tokio::test(start_paused = true)]
async fn callers_with_deadlines_are_served_at_capacity_under_sustained_overload() {
    // The server completes 500 calls per second, and 1,000 arrive. The first ten seconds fill the queue.
    for deadline in [SECOND, 3 * SECOND] {
        let engine = Server::new(1, 1).engine(Policy::new());
        let mut calls = Vec::new();
        for key in 0..20_000 {
            calls.push(tokio::spawn(timeout(deadline, call(engine.clone(), key, Duration::ZERO))));
            sleep(Duration::from_millis(1)).await;
        }
        let served = results(calls).await[10_000..16_000].iter().flatten().filter(|result| ran_once(result)).count();
        assert!(served > 2700, "{served} of 3000 within {deadline:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn thousands_of_unknown_outcomes_survive_a_restart() {
    let server = Server::new(50, 1);
    let end = Instant::now() + SECOND;
    let engine = server.engine(Policy::new());
    let pay = |key: usize| {
        let call = engine.operation("job").key(&key).errors(Errors::new().unknown(|_: &Option<Error>| true));
        tokio::spawn(call.run(async move |_| {
            tokio::time::sleep_until(end).await;
            Err::<u32, _>(None)
        }))
    };
    let calls = (0..5000).map(pay).collect();
    sleep(SECOND / 2).await;
    server.0.is_down.store(true, SeqCst);
    results(calls).await;
    sleep(3 * SECOND).await;
    server.0.is_down.store(false, SeqCst);
    sleep(40 * SECOND).await;
    let pay_again = |key: usize| engine.operation("job").key(&key).run(async |_| Ok::<_, Error>(1));
    let again = join_all((0..5000).map(pay_again)).await;
    assert!(again.iter().all(|again| again.as_ref().is_err_and(|error| error.kind() == ErrorKind::UnknownOutcome)));
}

#[tokio::test(start_paused = true)]
async fn results_outlast_an_outage_that_is_longer_than_their_lease() {
    for is_silent in [false, true] {
        let server = Server::new(50, 1);
        let engine = server.engine(Policy::new());
        let fault = if is_silent { &server.0.is_silent } else { &server.0.is_down };
        let calls = burst(&engine, 0..100, SECOND);
        sleep(SECOND / 2).await;
        fault.store(true, SeqCst);
        assert!(results(calls).await.into_iter().all(|result| !result.unwrap().is_recorded()));
        assert_eq!(engine.shutdown(90 * SECOND).await, 100);
        fault.store(false, SeqCst);
        sleep(5 * SECOND).await;
        let again = results(burst(&server.engine(Policy::new()), 0..100, SECOND)).await;
        assert!(again.iter().all(|again| ran_once(again) && again.as_ref().unwrap().is_replayed()), "{is_silent}");
        assert_eq!(engine.shutdown(SECOND).await, 0);
    }
}

/// A result whose copies share their memory.
#[derive(Clone)]
struct Raw(bytes::Bytes);

impl Keepable for Raw {
    fn encode(&self, codec: Codec, _: idem_core::SizeLimit) -> Result<Kept, EncodeError> {
        Ok(Kept { codec: Some(codec), payload: self.0.clone(), trace: None })
    }

    fn decode(_: Codec, payload: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self(payload.to_vec().into()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_budget_refuses_new_claims_and_drops_no_result() {
    const RESULT: usize = 1 << 20;
    let server = Server::new(50, 1);
    let engine = server.engine(Policy::new().max_result(2 * RESULT));
    let payload = Raw(bytes::Bytes::from(vec![b'1'; RESULT]));
    let large = |key: usize| {
        let payload = payload.clone();
        let call = engine.operation("large").key(&key).run(async move |_| {
            sleep(SECOND).await;
            Ok::<_, Error>(payload)
        });
        tokio::spawn(timeout(2 * SECOND, call))
    };
    let calls = (0..300).map(large).collect();
    sleep(SECOND / 2).await;
    server.0.is_down.store(true, SeqCst);
    results(calls).await;
    sleep(60 * SECOND).await;
    server.0.is_down.store(false, SeqCst);

    call(engine.clone(), 0, Duration::ZERO).await.unwrap_err();
    sleep(2 * SECOND).await;
    assert!(ran_once(&call(engine.clone(), 0, Duration::ZERO).await));
    assert_eq!(engine.unresolved("large", Duration::ZERO).await.unwrap(), []);
    assert_eq!(server.records().await, 301);
}

#[test]
fn a_result_that_ends_with_its_runtime_is_counted() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let server = Server::new(1, 1);
        let call = server.engine(Policy::new()).operation("job").key("k").run(async |_| {
            server.0.is_down.store(true, SeqCst);
            Ok::<_, Error>(())
        });
        timeout(SECOND, call).await.unwrap_err();
    });
    drop(runtime);
    assert_eq!(Measured::take(&recorder.snapshotter()).count(UNRECORDED, &[]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_duplicate_does_not_run_unprotected() {
    let server = Server::new(1, 1);
    let engine = server.engine(FAILS_OPEN.on_conflict(OnConflict::Wait(10 * SECOND)));
    let mut calls = burst(&engine, 0..1, 5 * SECOND);
    calls.extend(burst(&engine, 0..1, Duration::ZERO));
    sleep(SECOND).await;
    server.0.is_down.store(true, SeqCst);
    assert!(matches!(calls.remove(1).await.unwrap().unwrap_err().kind(), ErrorKind::Store(_)));
    assert_eq!(*call(engine, 1, Duration::ZERO).await.unwrap(), 0);
}
