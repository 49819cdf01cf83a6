//! The timing of renewals and releases, with a paused clock and injected store faults.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::server::{SECOND, Server};
use crate::support::watched::{BATCH_WINDOW, Fault, LEASE, PERIOD, POLICY, Watched, inject, job};
use futures_util::future::join_all;
use idem_core::metrics::LEASES_LOST;
use idem_core::{Call, Engine, Error, ErrorKind, Loss, OnOutage, Outcome, Policy};
use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

/// How long an owner relies on its lease: `LEASE` minus a safety margin of 1% and 2 ms.
const LOCAL_LEASE: Duration = Duration::from_millis(2968);

/// Runs a body for up to `busy`, and returns the loss of its lease if one was reported.
async fn busy(call: Call, busy: Duration) -> Result<Option<Loss>, Error> {
    let reported = call
        .run(async |attempt| Ok::<_, Error>(timeout(busy, attempt.lost()).await.ok().map(|loss| loss == Loss::Lost)));
    Ok(reported.await?.map(|lost| if lost { Loss::Lost } else { Loss::Expired }))
}

/// Makes a call that must run, and returns its attempt number and whether it is a takeover.
async fn runs_now(engine: &Engine) -> (u32, bool) {
    let call = job(engine).run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover())));
    call.await.expect("it runs")
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_renewed_every_third_of_its_lease_until_its_call_ends() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    assert_eq!(busy(job(&engine), LEASE * 10).await.unwrap(), None);
    let renewed = store.renewed();
    assert!((PERIOD / 2..=PERIOD + BATCH_WINDOW).contains(&renewed[0]), "{renewed:?}");
    let gaps = renewed.windows(2).map(|pair| pair[1].abs_diff(pair[0]));
    assert!(gaps.clone().all(|gap| (PERIOD..=PERIOD + BATCH_WINDOW).contains(&gap)), "{renewed:?}");
    assert!(gaps.count() >= 28);
    sleep(LEASE * 10).await;
    assert_eq!(store.renewed(), renewed);
}

#[tokio::test(start_paused = true)]
async fn a_claim_without_a_reply_fails_at_the_store_timeout() {
    let store = Watched::new();
    let limit = Duration::from_millis(700);
    let engine = Engine::builder(store.clone()).policy(POLICY).store_timeout(limit).build().unwrap();
    inject(&store.0.claims, &[Fault::Dropped; 10]);
    let began = Instant::now();
    let error = busy(job(&engine), Duration::ZERO).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Store(_)), "{error}");
    assert_eq!(began.elapsed(), limit);
}

/// The reply is too late for the body to start and the withdrawal fails, so a second claim would conflict with it.
#[tokio::test(start_paused = true)]
async fn a_late_claim_that_cannot_be_released_is_a_store_error_and_not_a_conflict() {
    let store = Watched::new();
    inject(&store.0.claims, &[Fault::LateReply(LEASE * 8 / 10)]);
    inject(&store.0.releases, &[Fault::Refused]);
    let engine = store.engine(POLICY);
    let error = job(&engine).run(async |_| Ok::<_, Error>(())).await.expect_err("too late");
    assert!(matches!(error.kind(), ErrorKind::Store(_)), "{error:?}");
    sleep(PERIOD).await;
    assert_eq!(runs_now(&engine).await, (1, false), "a deferred write withdrew the claim");
}

#[tokio::test(start_paused = true)]
async fn a_late_grant_to_a_try_that_has_timed_out_does_not_make_the_call_run_unprotected() {
    let store = Watched::new();
    store.0.notes_records.store(true, Ordering::Relaxed);
    inject(&store.0.claims, &[Fault::LateReply(LEASE * 8 / 10); 4]);
    let policy = POLICY.on_outage(OnOutage::RunUnprotected);
    let engine = Engine::builder(store).policy(policy).store_timeout(LEASE).build().expect("a valid policy");
    let error = job(&engine).run(async |_| Ok::<_, Error>(())).await.expect_err("the body must not run");
    assert!(error.is_retryable() && !error.may_have_run(), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn renewals_of_simultaneous_claims_are_spread_out() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let calls =
        (0..300).map(|number: u32| busy(engine.operation("job").key(&number).fingerprint(&()), PERIOD * 11 / 10));
    assert!(join_all(calls).await.into_iter().all(|loss| loss.unwrap().is_none()));
    let renewed = store.renewed();
    assert_eq!(renewed.len(), 300);
    for at in &renewed {
        let near = renewed.iter().filter(|other| other.abs_diff(*at) <= BATCH_WINDOW).count();
        assert!(near < 150, "{near} of 300 near {at:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_lease_among_the_longest_is_renewed_in_time() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let longest = POLICY.lease(Policy::MAX_DURATION).retention(Policy::MAX_DURATION);
    let shortest = POLICY.lease(Policy::MIN_LEASE);
    let call = |key, policy| engine.operation("job").policy(policy).key(key).fingerprint(&());
    let short = async {
        sleep(PERIOD).await;
        busy(call("short", shortest), Policy::MIN_LEASE * 100).await
    };
    let (long, short) = tokio::join!(busy(call("long", longest), LEASE * 10), short);
    assert_eq!((long.unwrap(), short.unwrap()), (None, None));
    assert!(store.renewed().len() > 250);
}

#[tokio::test(start_paused = true)]
async fn a_failed_renewal_is_retried_until_the_lease_expires() {
    for (faults, reported) in [
        (vec![Fault::Refused; 10], None),
        (vec![Fault::Dropped], None),
        (vec![Fault::LateReply(LEASE)], None),
        (vec![Fault::Dropped; 3], Some(Loss::Expired)),
        (vec![Fault::Refused; 30], Some(Loss::Expired)),
    ] {
        let store = Watched::new();
        let engine = store.engine(POLICY);
        inject(&store.0.renewals, &faults);
        let began = Instant::now();
        assert_eq!(busy(job(&engine), LEASE * 2).await.unwrap(), reported, "{faults:?}");
        if reported.is_some() {
            assert!((LOCAL_LEASE..=LOCAL_LEASE + BATCH_WINDOW).contains(&began.elapsed()), "{:?}", began.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_renewed_for_max_run_and_then_expires() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    let max_run = LEASE * 4;
    let call = engine.operation("job").policy(POLICY.max_run(max_run)).key("k").fingerprint(&());
    let began = Instant::now();
    assert_eq!(busy(call, LEASE * 10).await.unwrap(), Some(Loss::Expired));
    let last = *store.renewed().last().unwrap();
    assert!(last < max_run && last + PERIOD + BATCH_WINDOW >= max_run, "{last:?}");
    assert!(began.elapsed() < max_run + LEASE, "{:?}", began.elapsed());
}

/// Counts the leases that were lost.
#[derive(Default)]
struct LeasesLost(Arc<AtomicU64>);

impl Recorder for LeasesLost {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() == LEASES_LOST { Counter::from_arc(Arc::<AtomicU64>::clone(&self.0)) } else { Counter::noop() }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Renewals are sent independently of completions, which may overtake them.
#[tokio::test(start_paused = true)]
async fn a_renewal_that_arrives_after_its_call_has_ended_is_not_a_lost_lease() {
    let recorder = LeasesLost::default();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let store = Watched::new();
    let engine = store.engine(POLICY);
    for ends in [Ok(()), Err(())] {
        inject(&store.0.renewals, &[Fault::Delayed(PERIOD / 2)]);
        let call = engine.operation("job").key(&ends.is_ok()).fingerprint(&());
        let ended = call.run(async |_| -> Result<(), Box<dyn std::error::Error>> {
            sleep(PERIOD + BATCH_WINDOW).await;
            ends.map_err(|()| "failed".into())
        });
        assert_eq!(ended.await.is_ok(), ends.is_ok());
        sleep(LEASE * 2).await;
    }
    assert_eq!(store.renewed().len(), 2);
    assert_eq!(recorder.0.load(Ordering::SeqCst), 0);
}

/// The next claim waits for the release of the late one, however long that takes.
#[tokio::test(start_paused = true)]
async fn a_claim_with_a_late_reply_is_released_before_it_is_retried() {
    for late in [LEASE * 8 / 10, LEASE * 12 / 10] {
        let store = Watched::new();
        inject(&store.0.claims, &[Fault::LateReply(late)]);
        inject(&store.0.releases, &[Fault::Delayed(LEASE / 10)]);
        assert_eq!(runs_now(&store.engine(POLICY)).await, (1, false), "{late:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_dropped_while_it_withdraws_a_late_claim_frees_its_key() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    inject(&store.0.claims, &[Fault::LateReply(LEASE * 8 / 10)]);
    inject(&store.0.releases, &[Fault::Dropped]);
    timeout(LEASE * 9 / 10, runs_now(&engine)).await.expect_err("its release is dropped");
    sleep(Duration::from_millis(1)).await;
    assert_eq!(runs_now(&engine).await, (1, false));
}

#[tokio::test(start_paused = true)]
async fn the_release_of_a_call_dropped_before_its_body_is_retried_until_it_succeeds() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    inject(&store.0.claims, &[Fault::LateReply(LEASE)]);
    inject(&store.0.releases, &[Fault::Refused; 3]);
    timeout(PERIOD, runs_now(&engine)).await.expect_err("no reply yet");
    sleep(PERIOD / 10).await;
    assert_eq!(runs_now(&engine).await, (1, false));
}

/// If its lease was not renewed, a body may finish just before the lease expires.
#[tokio::test(start_paused = true)]
async fn a_completion_at_the_very_end_of_a_lease_is_stored_by_a_slow_store() {
    for left in [0, 1, 4, 20, 100].map(Duration::from_millis) {
        let store = Watched::new();
        let engine = store.engine(POLICY);
        let slow = Duration::from_millis(30);
        for step in [Fault::LateReply(slow), Fault::Delayed(slow)] {
            inject(&store.0.completions, &[step; 9]);
            let key = format!("{step:?}");
            let call = || engine.operation("job").policy(POLICY.max_run(PERIOD / 9)).key(&key).fingerprint(&());
            let ended = call().run(async |attempt| {
                sleep(attempt.remaining().saturating_sub(left)).await;
                Ok::<Outcome<u32>, Error>(1.into())
            });
            assert!(ended.await.unwrap().is_recorded(), "{left:?} {step:?}");
            assert_eq!(call().run(async |_| Ok::<u32, Error>(2)).await.unwrap(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewer_ends_with_its_engine() {
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let engine = Watched::new().engine(POLICY);
    assert_eq!(tasks(), 0, "no renewer runs before the first claim");
    let other = engine.clone();
    tokio::join!(busy(job(&engine), LEASE), busy(engine.operation("other").key("k").fingerprint(&()), LEASE))
        .0
        .unwrap();
    drop(engine);
    sleep(LEASE).await;
    assert_eq!(tasks(), 1, "all clones share one renewer");
    drop(other);
    tokio::task::yield_now().await;
    assert_eq!(tasks(), 0);
}

/// This needs the real clock, which is what tells the engine that the process may have been stopped.
#[tokio::test]
async fn a_body_is_not_paused_when_its_lease_expires_during_an_outage() {
    let server = Server::new(1, 1);
    // A check of the claim would pause the body for four timeouts.
    let engine = Engine::builder(server.clone()).store_timeout(15 * SECOND).build().unwrap();
    let policy = Policy::new().lease(3 * SECOND);
    let call = engine.operation("job").policy(policy).key("k").run(async |attempt| {
        server.0.is_silent.store(true, Ordering::SeqCst);
        attempt.lost().await;
        tokio::task::yield_now().await;
        server.0.is_silent.store(false, Ordering::SeqCst);
        Ok::<_, Error>(())
    });
    timeout(14 * SECOND, call).await.expect("the body was paused").unwrap();
}
