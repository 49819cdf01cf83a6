//! Policies for conflicts, outages and results that cannot be stored, and engine shutdown.

use std::time::Duration;

use crate::support::measured::Measured;
use crate::support::watched::{Fault, Watched, inject};
use futures_util::future::join_all;
use idem_core::metrics::{CONFLICTS, UNPROTECTED, UNRECORDED};
use idem_core::{Call, Codec, Engine, Error, ErrorKind, OnConflict, OnOutage, OnUnrecorded, Outcome, Policy};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::{Instant, sleep, timeout};

const LEASE: Duration = Duration::from_secs(3);
const POLICY: Policy = Policy::new().lease(LEASE).valid();
const WAITING: Policy = POLICY.on_conflict(OnConflict::Wait(Duration::from_secs(10)));

fn job(engine: &Engine) -> Call {
    engine.operation("job").key("k").fingerprint(&())
}

async fn run_for(call: Call, busy: Duration) -> Result<u32, Error> {
    let run = call.run(async |attempt| {
        sleep(busy).await;
        Ok(attempt.number())
    });
    run.await
}

#[tokio::test(start_paused = true)]
async fn a_waiting_call_replays_the_result_of_the_running_call() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = Watched::new().engine(WAITING);
    let calls = join_all((0..20).map(|_| run_for(job(&engine), Duration::from_secs(2))));
    assert!(calls.await.into_iter().all(|result| result.expect("a result") == 1));
    assert_eq!(Measured::take(&snapshotter).count(CONFLICTS, &[]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_call_takes_over_when_the_owners_lease_expires() {
    let engine = Watched::new().engine(WAITING);
    let began = Instant::now();
    assert!(timeout(Duration::from_millis(10), run_for(job(&engine), LEASE)).await.is_err());
    assert_eq!(run_for(job(&engine), Duration::ZERO).await.expect("a takeover"), 2);
    assert!((LEASE..LEASE + Duration::from_millis(60)).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_call_fails_with_a_conflict_at_its_limit() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = Watched::new().engine(WAITING);
    let holder = run_for(job(&engine), Duration::from_mins(1));
    let waiter = async {
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        let error = run_for(job(&engine), Duration::ZERO).await.expect_err("a conflict");
        (error.kind(), error.retry_after().is_some(), began.elapsed())
    };
    let (held, failure) = tokio::join!(holder, waiter);
    let (kind, has_retry_after, after) = failure;
    held.expect("the owner finishes");
    assert_eq!((kind, has_retry_after), (ErrorKind::InFlight, true));
    assert!((Duration::from_secs(10)..Duration::from_millis(10_100)).contains(&after), "{after:?}");
    assert_eq!(Measured::take(&snapshotter).count(CONFLICTS, &[]), 1);
}

#[tokio::test(start_paused = true)]
async fn without_a_store_the_body_runs_only_if_the_policy_says_so() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let store = Watched::new();
    for (policy, runs) in [(POLICY, false), (POLICY.on_outage(OnOutage::RunUnprotected), true)] {
        inject(&store.0.claims, &[Fault::Refused]);
        let engine = store.engine(policy);
        let call = job(&engine).run(async |attempt| {
            assert!(!attempt.is_protected() && attempt.number() == 0 && attempt.remaining().is_zero());
            Ok::<Outcome<u32>, Error>(5.into())
        });
        match call.await {
            Ok(ran) => {
                assert!(runs && *ran == 5);
                assert!(!ran.is_recorded());
            }
            Err(error) => {
                assert!(!runs && !error.may_have_run(), "{error}");
                assert_eq!(error.status(), 503);
            }
        }
    }
    assert_eq!(Measured::take(&snapshotter).count(UNPROTECTED, &[]), 1);
    // The unprotected call stored nothing and left no claim.
    assert_eq!(run_for(job(&store.engine(POLICY)), Duration::ZERO).await.expect("it runs"), 1);
}

#[tokio::test(start_paused = true)]
async fn without_a_key_the_body_runs_only_if_the_policy_says_so() {
    let store = Watched::new();
    inject(&store.0.claims, &[Fault::Refused; 2]);
    let call = |policy| {
        let call = store.engine(policy).operation("job").key(&("k", None::<u8>)).fingerprint(&());
        call.run(async |attempt| Ok::<_, Error>((attempt.is_protected(), attempt.downstream_key("bank"))))
    };
    assert_eq!(call(POLICY).await.expect_err("no key").kind(), ErrorKind::InvalidKey);
    let [one, other] = [call(POLICY.run_without_key()).await, call(POLICY.run_without_key()).await];
    let [(one_is_protected, one), (_, other)] = [one, other].map(|ran| ran.expect("the store is not queried"));
    assert!(!one_is_protected);
    assert_ne!(one, other, "calls without a key have different downstream keys");
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_one_second_or_the_rest_of_an_abandoned_lease() {
    let engine = Watched::new().engine(POLICY);
    let retry_after = async || run_for(job(&engine), Duration::ZERO).await.expect_err("in flight").retry_after();
    let duplicates = async {
        for _ in 0..10 {
            sleep(LEASE / 4).await;
            assert_eq!(retry_after().await, Some(Duration::from_secs(1)), "the owner may finish at any time");
        }
    };
    let running = run_for(job(&engine), LEASE * 10);
    tokio::select! {
        _ = running => panic!("the running call finished too early"),
        () = duplicates => {}
    }
    // The running call was dropped, which looks like a crash.
    sleep(LEASE / 2).await;
    let left = retry_after().await.expect("what is left of the lease");
    assert!(left > Duration::ZERO && left < LEASE * 3 / 5, "{left:?}");
    sleep(left).await;
    assert_eq!(run_for(job(&engine), Duration::ZERO).await.expect("it takes over"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_result_that_cannot_be_recorded_is_returned_or_carried_by_an_error() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let outcome = async |policy: Policy| {
        let store = Watched::new();
        inject(&store.0.completions, &[Fault::Refused; 400]);
        let engine = store.engine(policy);
        job(&engine).run(async |_| Ok::<Outcome<u32>, Error>(5.into())).await
    };
    let returned = outcome(POLICY).await.expect("the value");
    assert!(!returned.is_recorded());
    let error = outcome(POLICY.on_unrecorded(OnUnrecorded::Fail)).await.expect_err("the policy requires an error");
    assert_eq!((error.kind(), error.status(), error.is_retryable()), (ErrorKind::Unrecorded, 500, false));
    assert!(error.may_have_run());
    assert_eq!((error.value::<u32>(), error.value::<String>()), (Some(5), None));
    assert!(!format!("{error:?} {error}").contains('5'), "{error:?}");
    assert_eq!(Measured::take(&snapshotter).count(UNRECORDED, &[]), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unencodable_or_oversized_result_is_marked_as_not_recorded() {
    let engine = Watched::new().engine(POLICY.max_result(100));
    let call = async |key: &str, value: Vec<f64>| {
        let call = engine.operation("job").key(key).fingerprint(&());
        call.run(async |_| Ok::<Outcome<Vec<f64>>, Error>(value.into())).await
    };
    for (key, value) in [("no number", vec![f64::NAN]), ("too large", vec![0.5; 1000])] {
        let first = call(key, value).await.expect("the value");
        assert!(!first.is_recorded(), "{key}");
        assert_eq!(call(key, Vec::new()).await.expect_err("not stored").kind(), ErrorKind::ResultNotKept);
    }
    assert!(call("kept", vec![0.5]).await.expect("the value").is_recorded());
}

#[tokio::test(start_paused = true)]
async fn a_large_result_gets_a_longer_store_timeout() {
    let store = Watched::new();
    let policy = POLICY.lease(Duration::from_secs(30)).max_result(32 << 20);
    let engine = Engine::builder(store.clone()).policy(policy).build().expect("valid");
    let call = || job(&engine).run(async |_| Ok::<Outcome<String>, Error>("x".repeat(16 << 20).into()));

    // This delay exceeds the default store timeout.
    inject(&store.0.completions, &[Fault::Delayed(Duration::from_secs(2)); 100]);
    assert!(call().await.expect("the value").is_recorded());
    inject(&store.0.claims, &[Fault::LateReply(Duration::from_secs(2)); 100]);
    assert!(call().await.expect("replayed").is_replayed());
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_running_calls_finish_and_starts_no_new_ones() {
    let store = Watched::new();
    let engine = store.engine(WAITING);
    let running = run_for(job(&engine), Duration::from_secs(2));
    let closing = async {
        sleep(Duration::from_secs(1)).await;
        engine.shutdown(Duration::from_secs(10)).await
    };
    let waiting = async {
        sleep(Duration::from_millis(500)).await;
        run_for(job(&engine), Duration::ZERO).await.expect_err("shut down").kind()
    };
    let began = Instant::now();
    let (ran, left, waited) = tokio::join!(running, closing, waiting);
    assert_eq!((ran.expect("it finishes"), left, waited), (1, 0, ErrorKind::ShutDown));
    assert_eq!(began.elapsed(), Duration::from_secs(2));
    let failure = run_for(job(&engine), Duration::ZERO).await.expect_err("shut down");
    assert!(failure.is_retryable() && !failure.may_have_run() && failure.status() == 503);
    // Another engine on the same store, as in the next process, replays the result.
    assert_eq!(run_for(job(&store.engine(POLICY)), Duration::ZERO).await.expect("replayed"), 1);
}

#[tokio::test(start_paused = true)]
async fn shutdown_counts_unfinished_calls_and_leaves_their_claims_to_expire() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let began = Instant::now();
    let running = timeout(Duration::from_secs(5), run_for(job(&engine), Duration::from_mins(1)));
    let closing = async {
        sleep(Duration::from_secs(1)).await;
        engine.shutdown(Duration::from_secs(3)).await
    };
    let (ran, left) = tokio::join!(running, closing);
    assert!(ran.is_err());
    assert_eq!(left, 1);
    let next = store.engine(POLICY);
    assert_eq!(run_for(job(&next), Duration::ZERO).await.expect_err("in flight").kind(), ErrorKind::InFlight);
    // A renewal in the call's last millisecond makes the lease expire slightly later.
    sleep(LEASE * 11 / 10).await;
    assert_eq!(run_for(job(&next), Duration::ZERO).await.expect("a takeover"), 2);
    assert!(began.elapsed() < LEASE * 3);
}

#[tokio::test(start_paused = true)]
async fn shutdown_flushes_deferred_writes() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    inject(&store.0.releases, &[Fault::Refused; 3]);
    let failed = job(&engine).run(async |_| Err::<u32, Error>(idem_error().await)).await;
    failed.expect_err("the body's error");
    assert_eq!(engine.shutdown(LEASE).await, 0);
    assert_eq!(run_for(job(&store.engine(POLICY)), Duration::ZERO).await.expect("released"), 2);
}

/// Returns an arbitrary idem error.
async fn idem_error() -> Error {
    let engine = Engine::in_memory();
    let call = engine.operation("x").key(&None::<u8>).fingerprint(&());
    call.run(async |_| Ok::<u32, Error>(1)).await.expect_err("no key")
}

#[tokio::test(start_paused = true)]
async fn the_errors_of_bytes_that_json_inflates_name_the_limit() {
    let bytes = test_support::noise(900_000);
    let reason = Codec::Json.encode(&bytes, Policy::new().get_max_result()).expect_err("too large");
    let engine = Engine::in_memory();
    let call = async || engine.operation("job").key("key").run(async |_| Ok::<_, Error>(bytes.clone())).await;
    call().await.expect("the value");
    for message in [reason.to_string(), call().await.expect_err("not stored").to_string()] {
        assert!(message.contains("`max_result`"), "{message}");
    }
}
