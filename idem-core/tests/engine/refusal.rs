//! Which calls wait under overload, which go first, and which are refused. Most servers complete 250 calls per second.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use idem_core::metrics::{ADMISSION_WAIT_SECONDS, STORE_ERRORS};
use idem_core::{Engine, Error, ErrorKind, Fallback, MemoryStore, Outcome, Policy};
use metrics_util::debugging::DebuggingRecorder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::measured::Measured;
use crate::support::server::{FAILS_OPEN, SECOND, Server, burst, call, ran_once, results};

/// Starts `rate` calls per second for `seconds`, whether or not earlier ones have ended.
async fn offer<F>(rate: usize, seconds: usize, call: impl Fn(usize) -> F) -> Vec<JoinHandle<F::Output>>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut calls = Vec::new();
    for tick in 1..=100 * seconds {
        calls.extend((calls.len()..tick * rate / 100).map(|key| tokio::spawn(call(key))));
        sleep(SECOND / 100).await;
    }
    calls
}

/// Runs a batch that starts a new call whenever one ends, and returns how many of its 1,500 calls failed.
async fn failures_of_a_batch(engine: &Engine) -> usize {
    let calls = stream::iter(100_000..101_500).map(|key| call(engine.clone(), key, Duration::ZERO));
    calls.buffer_unordered(500).filter(|result| std::future::ready(!ran_once(result))).count().await
}

/// Makes a call for each key, concurrently and in the current task.
async fn all_run_once(engine: &Engine, keys: std::ops::Range<usize>) -> bool {
    let calls = keys.map(|key| call(engine.clone(), key, Duration::ZERO));
    futures_util::future::join_all(calls).await.iter().all(ran_once)
}

/// Offers 1.5 times the capacity, with a deadline of 3 s and a body of 1 s, and checks the last four seconds.
async fn assert_callers_with_deadlines_are_served(engine: &Engine) {
    let unfinished = Arc::new(AtomicUsize::new(0));
    let calls = offer(375, 12, |key| {
        let unfinished = Arc::clone(&unfinished);
        let called = Instant::now();
        let call = engine.operation("job").key(&key).run(async move |attempt| {
            assert!(attempt.is_protected());
            unfinished.fetch_add(1, SeqCst);
            sleep(SECOND).await;
            unfinished.fetch_sub(1, SeqCst);
            Ok::<_, Error>(())
        });
        async move { (timeout(3 * SECOND, call).await, called.elapsed()) }
    });
    let mut served = 0;
    let mut refused_at_once = 0;
    for (result, took) in results(calls.await).await.into_iter().skip(3000) {
        match result.expect("no caller has to give up") {
            Ok(()) => served += 1,
            Err(error) => {
                assert!(error.retry_after().is_some() && !error.may_have_run() && took < SECOND / 2, "{error:?}");
                refused_at_once += usize::from(took.is_zero());
            }
        }
    }
    assert!(served > 900 && refused_at_once > 150, "{served} and {refused_at_once}");
    // The first callers have to give up before the engine can notice.
    assert!(unfinished.load(SeqCst) < 300, "{unfinished:?} bodies were cancelled");
}

#[tokio::test(start_paused = true)]
async fn sustained_overload_refuses_new_calls_until_it_ends() {
    let engine = Server::new(1, 2).engine(FAILS_OPEN);
    assert_callers_with_deadlines_are_served(&engine).await;
    sleep(5 * SECOND).await;
    assert_eq!(failures_of_a_batch(&engine).await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_store_keeps_serving_under_overload_when_results_cost_more_than_claims() {
    let server = Server::new(1, 1);
    server.0.result_millis.store(2, SeqCst);
    let engine = server.engine(FAILS_OPEN);
    let calls = offer(375, 20, |key| timeout(3 * SECOND, call(engine.clone(), key, SECOND)));
    let ends = results(calls.await).await;
    assert!(ends.iter().flatten().all(|end| ran_once(end) || end.as_ref().is_err_and(Error::is_retryable)));
    let successes = ends[4500..].iter().flatten().filter(|end| ran_once(end)).count();
    assert!(successes > 1500, "{successes} calls in the last eight seconds, when the capacity is 2,000");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_sheds_requests_is_overloaded_in_the_same_way() {
    let server = Server::new(1, 5);
    server.0.sheds.store(true, SeqCst);
    let engine = server.engine(FAILS_OPEN);
    let calls = offer(150, 20, |key| timeout(4 * SECOND, call(engine.clone(), key, SECOND))).await;
    let outcomes: Vec<_> = results(calls).await.into_iter().skip(2250).filter_map(|it| it.unwrap().ok()).collect();
    assert!(outcomes.len() > 450 && outcomes.iter().all(|attempt| **attempt == 1), "{}", outcomes.len());
}

#[tokio::test(start_paused = true)]
async fn a_call_with_a_fallback_store_waits_for_admission_only_once() {
    let builder = Engine::builder(Server::new(1, 2)).policy(FAILS_OPEN);
    let engine = builder.fallback(Fallback::new().store(MemoryStore::new())).build().unwrap();
    assert_callers_with_deadlines_are_served(&engine).await;
}

#[tokio::test(start_paused = true)]
async fn overload_repeats_no_finished_call() {
    // On the last server, a window that was sized for claims takes two seconds to serve as results.
    for (millis, result_millis, rate) in [(4, 0, 250), (1, 2, 375), (1, 6, 190)] {
        let server = Server::new(1, millis);
        server.0.result_millis.store(result_millis, SeqCst);
        let engine = server.engine(FAILS_OPEN);
        assert!(results(burst(&engine, 100_000..100_400, Duration::ZERO)).await.iter().all(ran_once));
        let load = offer(rate, 20, |key| timeout(3 * SECOND, call(engine.clone(), key, SECOND)));
        let duplicates = offer(20, 20, |key| call(engine.clone(), 100_000 + key, Duration::ZERO));
        let (_, duplicates) = tokio::join!(load, duplicates);
        let outcomes: Vec<_> = results(duplicates).await.into_iter().flatten().collect();
        assert!(outcomes.len() > 100 && outcomes.iter().all(Outcome::is_replayed), "{rate}/s: {}", outcomes.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_no_outage_while_the_store_replies_to_others() {
    // With 64 requests in flight, the last ones wait longer than the timeout.
    let engine = Server::new(1, 20).engine(FAILS_OPEN);
    let (ran, failed): (Vec<_>, Vec<_>) =
        results(burst(&engine, 0..64, Duration::ZERO)).await.into_iter().partition(Result::is_ok);
    assert!(!failed.is_empty() && ran.into_iter().all(|attempt| *attempt.unwrap() == 1));
}

#[tokio::test(start_paused = true)]
async fn an_outage_after_a_stall_is_not_mistaken_for_overload() {
    // The store refuses connections from some point after the stall, or falls silent once it has caught up.
    for (is_silent, silence_millis, delay_millis) in [(false, 0, 20), (false, 300, 20), (true, 0, 1000)] {
        for migrates in [false, true] {
            let server = Server::new(1000, 1);
            let mut builder = Engine::builder(server.clone()).policy(FAILS_OPEN);
            if migrates {
                builder = builder.fallback(Fallback::new().store(MemoryStore::new()));
            }
            let engine = builder.build().unwrap();
            let faults = async {
                sleep(SECOND).await;
                server.0.millis.store(300, SeqCst);
                sleep(Duration::from_millis(300)).await;
                server.0.millis.store(1, SeqCst);
                sleep(Duration::from_millis(delay_millis)).await;
                server.0.is_silent.store(true, SeqCst);
                sleep(Duration::from_millis(silence_millis)).await;
                server.0.is_down.store(!is_silent, SeqCst);
            };
            let (calls, ()) = tokio::join!(offer(1000, 4, |key| call(engine.clone(), key, Duration::ZERO)), faults);
            let failures = results(calls).await.iter().filter(|result| result.is_err()).count();
            assert_eq!(failures, 0, "{is_silent}, {silence_millis} ms, {migrates}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nested_calls_go_before_new_ones() {
    let engine = Engine::builder(Server::new(1, 1)).store_timeout(SECOND / 5).build().unwrap();
    let calls = offer(1000, 4, |key| {
        let inner = call(engine.clone(), key, Duration::ZERO);
        engine.operation("outer").key(&key).run(async move |_| Ok::<_, Error>(inner.await.is_ok()))
    });
    let began: Vec<_> = results(calls.await).await.into_iter().flatten().collect();
    assert!(began.len() > 1500, "{}", began.len());
    assert_eq!(began.iter().filter(|has_finished| !**has_finished).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_nested_call_does_not_wait_for_a_burst() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let outer = engine.operation("outer").key("k").run(async |_| {
        let _waiting = burst(&engine, 0..1500, Duration::ZERO);
        sleep(SECOND).await;
        Ok::<_, Error>(timeout(SECOND, call(engine.clone(), 3000, Duration::ZERO)).await.is_ok_and(|it| ran_once(&it)))
    });
    assert!(outer.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_nested_calls_does_not_starve_another_operation() {
    // A job without a key holds no claim, and a job during a migration makes lookups before each claim.
    for (job_key, migrates, rate) in
        [(Some(1), false, 30), (Some(1), false, 150), (None, false, 150), (Some(1), true, 30)]
    {
        let mut builder = Engine::builder(Server::new(1, 2)).policy(Policy::new().run_without_key());
        if migrates {
            builder = builder.fallback(Fallback::new().store(MemoryStore::new()));
        }
        let engine = builder.build().unwrap();
        let job = engine.operation("import").key(&job_key).run(async |_| {
            let calls = stream::iter(0..3000).map(|key| call(engine.clone(), key, Duration::ZERO));
            let results: Vec<_> = calls.buffer_unordered(300).collect().await;
            Ok::<_, Error>(results.iter().all(ran_once))
        });
        let requests = offer(rate, 10, |key| {
            timeout(5 * SECOND, engine.operation("web").key(&key).run(async |_| Ok::<_, Error>(())))
        });
        let (job, requests) = tokio::join!(job, requests);
        assert!(job.unwrap());
        let failures = results(requests).await.iter().filter(|result| !matches!(result, Ok(Ok(())))).count();
        assert_eq!(failures, 0, "{job_key:?}, {migrates}, {rate}/s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_import_does_not_wait_for_a_large_one() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let import = |keys: std::ops::Range<usize>| {
        let inner = engine.clone();
        let call = engine.operation("import").key(&keys.start);
        call.run(async move |_| Ok::<_, Error>(all_run_once(&inner, keys).await))
    };
    let large = tokio::spawn(import(0..2000));
    sleep(2 * SECOND).await;
    assert!(timeout(2 * SECOND, import(5000..5010)).await.unwrap().unwrap());
    assert!(!large.is_finished());
    assert!(large.await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_calls_with_steps_does_not_starve_another_operation() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let order = |number: usize| {
        let inner = engine.clone();
        let body = async move |_| Ok::<_, Error>(all_run_once(&inner, 3 * number..3 * number + 3).await);
        tokio::spawn(engine.operation("order").key(&number).run(body))
    };
    let orders = (0..500).map(order).collect();
    let requests =
        offer(20, 6, |key| timeout(3 * SECOND, engine.operation("web").key(&key).run(async |_| Ok::<_, Error>(()))));
    assert!(results(requests.await).await.iter().all(|result| matches!(result, Ok(Ok(())))));
    assert!(results(orders).await.into_iter().all(Result::unwrap));
}

#[tokio::test(start_paused = true)]
async fn a_request_with_many_steps_and_a_long_job_do_not_wait_for_a_burst() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let job = engine.operation("import").key("k").run(async |_| {
        let _waiting = burst(&engine, 0..5000, Duration::ZERO);
        assert!(timeout(2 * SECOND, all_run_once(&engine, 20_000..20_250)).await.unwrap());
        for key in 10_000..10_020 {
            assert!(ran_once(&timeout(SECOND, call(engine.clone(), key, Duration::ZERO)).await.unwrap()));
        }
        Ok::<_, Error>(())
    });
    job.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_few_impatient_callers_do_not_fail_a_batch() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let impatient = offer(25, 5, |key| timeout(SECOND, call(engine.clone(), key, Duration::ZERO)));
    let (failures, impatient) = tokio::join!(failures_of_a_batch(&engine), impatient);
    assert!(results(impatient).await.iter().filter(|result| result.is_err()).count() > 50);
    assert_eq!(failures, 0);
}

#[tokio::test(start_paused = true)]
async fn timeouts_of_a_slow_provider_do_not_fail_the_rest_of_a_batch() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let body = |key| if key % 5 == 0 { 60 * SECOND } else { Duration::ZERO };
    let calls = stream::iter(0..3000).map(|key| timeout(3 * SECOND, call(engine.clone(), key, body(key))));
    let ends: Vec<_> = calls.buffer_unordered(350).collect().await;
    assert_eq!(ends.iter().flatten().filter(|end| ran_once(end)).count(), 2400);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_batch_does_not_fail_the_next_one() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let cancelled = burst(&engine, 0..1500, Duration::ZERO);
    let cancel = async {
        sleep(SECOND).await;
        cancelled.iter().for_each(JoinHandle::abort);
    };
    assert_eq!(tokio::join!(failures_of_a_batch(&engine), cancel).0, 0);
}

#[tokio::test(start_paused = true)]
async fn the_deadlines_of_one_operation_do_not_fail_the_batch_of_another() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let impatient =
        offer(200, 5, |key| timeout(SECOND, engine.operation("web").key(&key).run(async |_| Ok::<_, Error>(()))));
    let (failures, impatient) = tokio::join!(failures_of_a_batch(&engine), impatient);
    assert!(results(impatient).await.iter().flatten().filter(|result| result.is_err()).count() > 250);
    assert_eq!(failures, 0);
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_are_refused_behind_the_older_calls_of_many_operations() {
    let engine = Server::new(1, 4).engine(Policy::new());
    let call = |operation: String, key: usize| engine.operation(operation).key(&key).run(async |_| Ok::<_, Error>(()));
    let batch = (0..1000).map(|key| tokio::spawn(call(format!("batch-{}", key % 50), key))).collect();
    let requests = offer(200, 3, |key| {
        let called = Instant::now();
        let request = timeout(SECOND, call("web".to_owned(), key));
        async move { matches!(request.await, Ok(Err(_))) && !called.elapsed().is_zero() }
    });
    let refused_while_waiting = results(requests.await).await.into_iter().filter(|was| *was).count();
    assert!(refused_while_waiting > 100, "{refused_while_waiting}");
    assert!(results(batch).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_refuses_waiting_calls_but_not_the_steps_of_running_ones() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let server = Server::new(1, 2);
    let engine = server.engine(Policy::new().run_without_key());
    let outers = [Some(10_000), None].map(|key: Option<usize>| {
        let inner = engine.clone();
        let first = key.unwrap_or(20_000);
        tokio::spawn(engine.operation("outer").key(&key).run(async move |_| {
            sleep(SECOND * 9 / 10).await;
            let steps = (first..first + 100).map(|key| call(inner.clone(), key, Duration::ZERO));
            Ok::<_, Error>(futures_util::future::join_all(steps).await.iter().all(ran_once))
        }))
    });
    let calls = burst(&engine, 0..2000, Duration::ZERO);
    sleep(SECOND).await;
    assert_eq!(engine.shutdown(3 * SECOND).await, 0);
    assert!(results(outers.into()).await.into_iter().all(Result::unwrap));
    let (ran, refused): (Vec<_>, Vec<_>) = results(calls).await.into_iter().partition(ran_once);
    assert!(refused.len() > 1500 && refused.into_iter().all(|it| it.unwrap_err().kind() == ErrorKind::ShutDown));
    assert_eq!(server.records().await, ran.len() + 201);
    assert_eq!(Measured::take(&recorder.snapshotter()).count(STORE_ERRORS, &[]), 0);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_admission_is_measured() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let waits = || Measured::take(&recorder.snapshotter()).values(ADMISSION_WAIT_SECONDS, &[("operation", "job")]);
    let engine = Server::new(1, 2).engine(Policy::new());
    results(burst(&engine, 0..10, Duration::ZERO)).await;
    assert_eq!(waits(), [0.0; 0]);
    results(burst(&engine, 10..510, Duration::ZERO)).await;
    let longest = waits().into_iter().fold(0.0, f64::max);
    assert!((1.0..2.0).contains(&longest), "{longest}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_give_up_count_against_those_that_are_still_waiting() {
    let engine = Server::new(1, 2).engine(Policy::new());
    let batch = burst(&engine, 100_000..103_000, Duration::ZERO);
    // More callers give up than the store serves, but they are few compared with the batch.
    let impatient = offer(500, 1, |key| timeout(SECOND, call(engine.clone(), key, Duration::ZERO))).await;
    assert!(results(impatient).await.iter().all(Result::is_err));
    assert_eq!(results(batch).await.iter().filter(|result| !ran_once(result)).count(), 0);
}
