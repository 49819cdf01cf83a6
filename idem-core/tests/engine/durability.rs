//! Durability levels and preflight, independent of any server.

use std::num::NonZeroU32;
use std::time::Duration;

use idem_core::metrics::NOT_DURABLE;
use idem_core::preflight::{Fault, Grade};
use idem_core::protocol::{ConfirmReply, List, Page, ResolveReply, Step, Stored, Write};
use idem_core::store::{RecordStore, StoreError};
use idem_core::{
    CachedStore, ConfigError, Durability, Engine, Error, ErrorKind, Errors, Identity, MemoryStore, OnOutage,
    OnUnrecorded, Outcome, Policy, Store,
};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::{sleep, timeout};

use crate::support::confirming::{Confirming, LEVEL, TIMEOUT, TIMES_OUT, Wait};
use crate::support::measured::Measured;
use crate::support::watched::{LEASE, POLICY, Watched, job};

const DURABLE: Policy = POLICY.durability(LEVEL).valid();

async fn run(engine: &Engine) -> Result<Outcome<u32>, Error> {
    job(engine)
        .run(async |attempt| {
            assert!(attempt.is_protected() && !attempt.is_takeover());
            Ok(7.into())
        })
        .await
}

async fn must_not_run(engine: &Engine) -> Result<Outcome<u32>, Error> {
    job(engine).run(async |_| unreachable!("the body ran")).await
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_claim_never_runs_and_frees_its_key() {
    let scripts: [&[Wait]; 5] = [
        &[TIMES_OUT],
        &[Wait::Replies(ConfirmReply::Changed)],
        &[Wait::Fails, Wait::Fails],
        &[Wait::Takes(LEASE * 100)],
        // Confirmed, but with less than a third of the lease left.
        &[Wait::Takes(LEASE * 3 / 4)],
    ];
    for script in scripts {
        let engine = Confirming::new(script).engine(DURABLE.on_outage(OnOutage::RunUnprotected));
        let error = must_not_run(&engine).await.unwrap_err();
        assert_eq!((error.kind(), error.status()), (ErrorKind::NotDurable, 503), "{script:?}");
        assert!(error.is_retryable() && error.retry_after().is_some() && !error.may_have_run());
        assert!(run(&engine).await.unwrap().is_durable());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_dropped_while_confirming_frees_its_key() {
    let engine = Confirming::new(&[Wait::Takes(TIMEOUT)]).engine(DURABLE);
    timeout(TIMEOUT / 2, must_not_run(&engine)).await.unwrap_err();
    sleep(Duration::from_millis(1)).await;
    assert!(run(&engine).await.unwrap().is_durable());
}

#[tokio::test(start_paused = true)]
async fn a_slow_confirmation_does_not_cost_the_lease() {
    let engine = Confirming::new(&[Wait::Fails, Wait::Takes(2 * TIMEOUT)]).engine(DURABLE);
    let slow = job(&engine).run(async |attempt| {
        for _ in 0..20 {
            sleep(LEASE / 10).await;
            assert!(attempt.remaining() > LEASE / 10);
        }
        Ok::<Outcome<u32>, Error>(7.into())
    });
    assert!(slow.await.unwrap().is_durable());
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_claims_do_not_exhaust_a_key() {
    let engine = Confirming::new(&[TIMES_OUT; 3]).engine(DURABLE.max_attempts(NonZeroU32::new(3).unwrap()));
    for _ in 0..3 {
        assert_eq!(must_not_run(&engine).await.unwrap_err().kind(), ErrorKind::NotDurable);
    }
    assert_eq!(run(&engine).await.unwrap().attempt(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_rejection_after_an_unconfirmed_claim_leaves_the_key_unbound() {
    let engine = Confirming::new(&[TIMES_OUT]).engine(DURABLE);
    let pay = async |amount: i32| {
        let call = engine.operation("pay").key("order").fingerprint(&amount);
        let call = call.errors(Errors::new().reject(|_: &Option<Error>| true));
        let paid = call.run(async |_| if amount < 0 { Err(None) } else { Ok(amount) }).await;
        paid.map_err(|error| error.map(|error| error.kind()))
    };
    assert_eq!(pay(-5).await, Err(Some(ErrorKind::NotDurable)));
    assert_eq!(pay(-5).await, Err(None));
    assert_eq!(pay(5).await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_result_stays_stored_until_a_replay_confirms_it() {
    let script = [Wait::Succeeds, TIMES_OUT, TIMES_OUT];
    let engine = Confirming::new(&script).engine(DURABLE);
    for outcome in [run(&engine).await.unwrap(), must_not_run(&engine).await.unwrap()] {
        assert_eq!((*outcome, outcome.is_recorded(), outcome.is_durable()), (7, true, false));
    }
    assert!(must_not_run(&engine).await.unwrap().is_durable());

    let engine = Confirming::new(&script).engine(DURABLE.on_unrecorded(OnUnrecorded::Fail));
    let first = run(&engine).await.unwrap_err();
    assert_eq!((first.kind(), first.value()), (ErrorKind::Unrecorded, Some(7_u32)));
    let duplicate = must_not_run(&engine).await.unwrap_err();
    assert_eq!((duplicate.kind(), duplicate.status(), duplicate.is_retryable()), (ErrorKind::NotDurable, 503, true));
    assert!(must_not_run(&engine).await.unwrap().is_durable());
}

#[tokio::test(start_paused = true)]
async fn a_result_that_is_lost_before_its_confirmation_is_written_again() {
    for is_cancelled in [false, true] {
        let store = Confirming::new(&[Wait::Succeeds, Wait::Takes(TIMEOUT)]);
        let engine = store.clone().engine(DURABLE);
        let lose = async {
            sleep(TIMEOUT / 4).await;
            let identity = store.page(&List::first(None)).await.unwrap().found.remove(0).identity;
            store.update(&identity, |_| Step { reply: (), write: Write::Delete }).await.unwrap();
        };
        let (first, ()) = tokio::join!(timeout(if is_cancelled { TIMEOUT / 2 } else { LEASE }, run(&engine)), lose);
        assert_eq!(first.ok().map(|first| first.unwrap().is_durable()), (!is_cancelled).then_some(false));
        assert_eq!(engine.shutdown(LEASE).await, 0);
        assert!(must_not_run(&store.engine(DURABLE)).await.unwrap().is_durable());
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_an_unconfirmed_result_while_its_lease_lasts() {
    let engine = Confirming::new(&vec![TIMES_OUT; 1000]).engine(POLICY.result_durability(LEVEL));
    assert!(!run(&engine).await.unwrap().is_durable());
    assert_eq!([engine.shutdown(LEASE / 2).await, engine.shutdown(LEASE / 2).await], [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn thousands_of_unconfirmed_results_are_all_repeated() {
    let engine = Confirming::new(&vec![TIMES_OUT; 50_000]).engine(POLICY.result_durability(LEVEL));
    for key in 0..5000 {
        engine.operation("pay").key(&key).run(async |_| Ok::<_, Error>(())).await.unwrap();
    }
    assert_eq!(engine.shutdown(Duration::ZERO).await, 5000);
}

#[tokio::test(start_paused = true)]
async fn a_withdrawal_that_a_failover_loses_is_repeated() {
    // The second caller cancels while its claim waits for confirmation.
    for (patience, error) in [(100 * LEASE, Some(ErrorKind::NotDurable)), (TIMEOUT * 3 / 2, None)] {
        let store = Confirming::new(&[Wait::Takes(LEASE * 100)]);
        let engine = store.clone().engine(DURABLE.lease(10 * LEASE).max_attempts(NonZeroU32::MIN));
        let replicate = async {
            sleep(TIMEOUT).await;
            let identity = store.page(&List::first(None)).await.unwrap().found.remove(0).identity;
            let copy = |stored: Stored<'_>| Write::Put { record: stored.record.clone(), life: stored.left.unwrap() };
            let claim = store.update(&identity, |stored| Step { reply: stored.map(copy), write: Write::Nothing }).await;
            (identity, claim.unwrap().unwrap())
        };
        let (first, (identity, claim)) = tokio::join!(timeout(patience, must_not_run(&engine)), replicate);
        assert_eq!(first.ok().map(|first| first.unwrap_err().kind()), error);
        sleep(LEASE).await;
        store.update(&identity, |_| Step { reply: (), write: claim.clone() }).await.unwrap();
        sleep(11 * LEASE).await;
        assert_eq!(run(&engine).await.unwrap().attempt(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn claims_and_results_have_separate_levels() {
    let durable =
        async |policy, script: &[Wait]| run(&Confirming::new(script).engine(policy)).await.unwrap().is_durable();
    assert!(durable(POLICY, &[TIMES_OUT]).await);
    assert!(durable(POLICY.claim_durability(LEVEL), &[Wait::Succeeds, TIMES_OUT]).await);
    assert!(!durable(POLICY.result_durability(LEVEL), &[TIMES_OUT]).await);
}

#[tokio::test(start_paused = true)]
async fn unknown_outcomes_and_resolutions_are_confirmed() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = Confirming::new(&[Wait::Succeeds, TIMES_OUT, TIMES_OUT]).engine(DURABLE);
    let unknown = job(&engine).errors(Errors::new().unknown(|_: &Option<Error>| true));
    unknown.run(async |_| Err::<u32, _>(None)).await.unwrap_err();
    let blocked = must_not_run(&engine).await.unwrap_err();
    let resolve = || engine.resolve(blocked.identity().unwrap(), blocked.fence().unwrap());
    let invalid = resolve().durability(Durability::Fsynced { timeout: Duration::ZERO });
    assert_eq!(invalid.completed(&8).await.unwrap_err().kind(), ErrorKind::Config);
    assert_eq!(resolve().completed(&7).await.unwrap_err().kind(), ErrorKind::NotDurable);
    assert_eq!(resolve().completed(&7).await.unwrap(), ResolveReply::Resolved);
    let measured = Measured::take(&recorder.snapshotter());
    assert_eq!(["claim", "release", "resolve"].map(|op| measured.count(NOT_DURABLE, &[("op", op)])), [0, 1, 1]);
}

#[test]
fn levels_out_of_bounds_are_rejected() {
    let error = |policy| Engine::builder(MemoryStore::new()).policy(policy).build().err();
    let fsynced = |micros| Durability::Fsynced { timeout: Duration::from_micros(micros) };
    for (lease, level, is_valid) in [
        (3, Durability::Replicated { replicas: 0, timeout: TIMEOUT }, false),
        (3, fsynced(999), false),
        (3, fsynced(1000), true),
        (3, fsynced(750_000), true),
        (3, fsynced(750_001), false),
        (600, fsynced(25_000_000), true),
        (600, fsynced(25_000_001), false),
        (600, Durability::Fsynced { timeout: Duration::MAX }, false),
    ] {
        let policy = Policy::new().lease(Duration::from_secs(lease));
        for policy in [policy.claim_durability(level), policy.result_durability(level)] {
            assert_eq!(error(policy), (!is_valid).then_some(ConfigError::Durability), "{level:?}");
        }
    }
}

/// Implements only the required methods.
#[derive(Debug)]
struct Minimal;

impl RecordStore for Minimal {
    async fn update<R: Send>(
        &self,
        _: &Identity,
        _: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        unreachable!("nothing is sent")
    }

    async fn page(&self, _: &List) -> Result<Page, StoreError> {
        unreachable!("nothing is sent")
    }
}

#[tokio::test]
async fn a_store_without_levels_fails_with_a_configuration_error() {
    async fn check<S: Store>(store: fn() -> S) {
        assert_eq!(Engine::builder(store()).policy(DURABLE).build().unwrap_err(), ConfigError::UnsupportedDurability);
        let engine = Engine::new(store());
        let call = engine.operation("job").policy(DURABLE.on_outage(OnOutage::RunUnprotected)).key("k");
        let result: Result<(), Error> = call.run(async |_| unreachable!("the body ran")).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Config);
        engine.preflight_for(DURABLE).await.unwrap_err();
        let preflight = engine.preflight().await.unwrap();
        assert!(
            Fault::ALL
                .iter()
                .all(|&fault| preflight.grade(fault) == Grade::Unknown && preflight.require(fault).is_err())
        );
    }
    check(Watched::new).await;
    check(|| Minimal).await;
    check(|| CachedStore::new(Minimal, 1 << 20, LEASE)).await;
}

#[tokio::test]
async fn the_memory_store_accepts_levels_but_survives_nothing() {
    let engine = Engine::builder(MemoryStore::new()).policy(DURABLE).build().unwrap();
    assert!(run(&engine).await.unwrap().is_durable());
    let preflight = engine.preflight().await.unwrap();
    assert!(Fault::ALL.iter().all(|&fault| preflight.grade(fault) == Grade::Loses));
}

#[tokio::test]
async fn preflight_grades_the_weaker_of_two_levels() {
    let engine = Confirming::default().engine(DURABLE);
    engine.preflight().await.unwrap().require(Fault::Failover).unwrap();
    let level = Durability::Acknowledged;
    for (policy, weaker) in [(POLICY.result_durability(level), "results"), (POLICY.claim_durability(level), "claims")] {
        let error = engine.preflight_for(policy).await.unwrap().require(Fault::Failover).unwrap_err();
        assert_eq!(error.to_string(), format!("failover: records can be lost: for {weaker}, Acknowledged"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_the_withdrawal_of_a_claim_that_was_being_confirmed() {
    let engine = Confirming::new(&[Wait::Takes(TIMEOUT)]).engine(DURABLE);
    let cancelled = timeout(TIMEOUT / 2, must_not_run(&engine));
    let (cancelled, unfinished) = tokio::join!(biased; cancelled, engine.shutdown(LEASE));
    assert!(cancelled.is_err());
    assert_eq!(unfinished, 0);
}
