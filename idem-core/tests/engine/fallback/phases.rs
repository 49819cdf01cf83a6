//! The phases of a migration, combined fallbacks, and what operators see of old stores.

use std::cell::RefCell;
use std::time::Duration;

use idem_core::metrics::{FALLBACK_HITS, RECORDS};
use idem_core::preflight::{Fault, Grade};
use idem_core::protocol::{InspectReply, ResolveReply};
use idem_core::{
    Attempt, ConfigError, Durability, Engine, Error, ErrorKind, Errors, Fallback, Identity, OnConflict, OnUnrecorded,
    Outcome, Policy,
};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::sleep;

use super::{SECOND, Shared, fail, interrupt, moving, pay, run, run_in};
use crate::support::confirming::{Confirming, LEVEL, TIMES_OUT, Wait};
use crate::support::measured::Measured;

const MILLI: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn consecutive_phases_run_a_key_once_and_with_one_downstream_key() {
    let slow = || Shared { latency: 2 * MILLI, ..Shared::default() };
    let old = slow();
    let new = slow();
    let fallback = || Fallback::new().store(old.clone()).renamed("charge", "pay");
    let phases = [
        old.engine().operation("charge"),
        new.with(fallback().overlap()).operation("pay"),
        new.with(fallback()).operation("pay"),
        new.engine().operation("pay"),
    ];
    for (first, second) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)] {
        for offset in 0..20 {
            let downstream = RefCell::new(Vec::new());
            let deliver = async |phase: usize, delay| {
                sleep(delay).await;
                let waiting = phases[phase].clone().policy(Policy::new().on_conflict(OnConflict::Wait(60 * SECOND)));
                // The first attempt fails, and the second one succeeds.
                let body = async |attempt: Attempt| {
                    downstream.borrow_mut().push(attempt.downstream_key("bank"));
                    sleep(3 * MILLI).await;
                    if downstream.borrow().len() == 1 { Err(None::<Error>) } else { Ok(attempt.number()) }
                };
                waiting.key(&(first, second, offset)).run(body).await.ok()
            };
            let (a, b) = tokio::join!(deliver(first, Duration::ZERO), deliver(second, offset * MILLI));
            assert_eq!(a.xor(b), Some(2), "phases {first} and {second}, offset {offset}");
            assert_eq!([deliver(first, MILLI).await, deliver(second, MILLI).await], [Some(2); 2]);
            assert!(matches!(&downstream.take()[..], [a, b] if a == b));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_from_the_switch_stays_at_the_overlap_until_the_new_store_is_empty() {
    let (old, new, switched) = moving();
    let is_empty = async || new.engine().list(None).next_page().await.unwrap().unwrap_or_default().is_empty();
    assert_eq!(run(pay(&switched, "done"), 1).await, Ok(1));
    fail(pay(&switched, "unknown"), Errors::new().unknown(|_| true)).await;

    let overlapping = new.with(Fallback::new().store(old.clone()).overlap());
    assert_eq!(run(pay(&overlapping, "done"), 2).await, Ok(1));
    assert_eq!(run(pay(&overlapping, "unknown"), 2).await, Err(ErrorKind::UnknownOutcome));
    let identity = Identity::new("pay", None, &idem_core::Key::of("unknown").unwrap());
    let InspectReply::Known(unknown) = overlapping.inspect(&identity).await.unwrap() else { panic!("no record") };
    assert_eq!(overlapping.resolve(&identity, unknown.fence).completed(&1).await.unwrap(), ResolveReply::Resolved);

    // New calls continue meanwhile. They leave nothing in the new store, so the wait ends.
    let mut hours = 0;
    while !is_empty().await {
        assert_eq!(run(pay(&overlapping, "unknown"), 2).await, Ok(1));
        assert_eq!(run(pay(&overlapping, &format!("new-{hours}")), 1).await, Ok(1));
        hours += 1;
        assert!(hours <= 7 * 24 + 1, "the new store does not become empty");
        sleep(3600 * SECOND).await;
    }
    assert!(hours >= 24, "the results have not expired after {hours} hours");
    assert_eq!(run(pay(&old.engine(), &format!("new-{}", hours - 1)), 2).await, Ok(1));

    // Without the wait, the old code repeats a call that finished after the switch.
    assert_eq!(run(pay(&switched, "hasty"), 1).await, Ok(1));
    assert_eq!(run(pay(&old.engine(), "hasty"), 2).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn an_overlap_retries_in_the_old_store_if_the_new_one_has_a_copy_of_the_record() {
    let old = Shared::default();
    let new = Shared::default();
    for store in [&old, &new] {
        fail(pay(&store.engine(), "released"), Errors::new()).await;
        interrupt(pay(&store.engine(), "crashed")).await;
    }
    sleep(60 * SECOND).await;
    let overlapping = new.with(Fallback::new().store(old.clone()).overlap());
    let switched = new.with(Fallback::new().store(old.clone()));
    for key in ["released", "crashed"] {
        for (engine, value) in [(&overlapping, 1), (&old.engine(), 2), (&switched, 3)] {
            assert_eq!(run(pay(engine, key), value).await, Ok(1), "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_operation_narrows_a_fallback() {
    let old = Shared::default();
    for (name, key) in [("refund", "k"), ("charge", "before"), ("pay", "after")] {
        assert_eq!(run(old.engine().operation(name).key(key), 1).await, Ok(1));
    }
    let fallback = || Fallback::new().store(old.clone()).renamed("charge", "pay");
    for (fallback, refund) in [(fallback(), 1), (fallback().operation("pay"), 2)] {
        let engine = Shared::default().with(fallback);
        assert_eq!(run(engine.operation("refund").key("k"), 2).await, Ok(refund));
        assert_eq!([run(pay(&engine, "before"), 2).await, run(pay(&engine, "after"), 2).await], [Ok(1); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn every_old_name_is_looked_up_in_every_store() {
    let stores: [Shared; 3] = Default::default();
    let engine = Engine::builder(stores[0].clone())
        .fallback(Fallback::new().store(stores[1].clone()))
        .fallback(Fallback::new().renamed("bill", "charge"))
        .fallback(Fallback::new().store(stores[2].clone()))
        .fallback(Fallback::new().renamed("charge", "pay"));
    let engine = engine.build().unwrap();
    for (at, store) in stores.iter().enumerate() {
        for name in ["bill", "charge", "pay"] {
            let key = format!("{name}{at}");
            assert_eq!(run(store.engine().operation(name).key(&key), 1).await, Ok(1));
            assert_eq!(run(pay(&engine, &key), 2).await, Ok(1), "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn operations_that_swap_names_during_a_move_keep_their_own_records() {
    let old = Shared::default();
    let engine = Shared::default().with(Fallback::new().store(old.clone()).renamed("a", "b").renamed("b", "a"));
    assert_eq!(run(old.engine().operation("a").key("k"), 1).await, Ok(1));
    assert_eq!(run(engine.operation("a").key("k"), 2).await, Ok(2));
    assert_eq!(run(engine.operation("b").key("k"), 3).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_conflict_with_itself_if_both_stores_are_one() {
    let store = Shared::default();
    let engine = store.with(Fallback::new().store(store.clone()));
    assert_eq!([run(pay(&engine, "k"), 1).await, run(pay(&engine, "k"), 2).await], [Ok(1); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_retry_in_a_transaction_keeps_the_downstream_key_of_its_old_name() {
    let old = Shared::default();
    let mut tx = Shared::default();
    let engine = old.with(Fallback::new().before_tx().renamed("charge", "pay"));
    let crashed = interrupt(old.engine().operation("charge").key("k")).await;
    sleep(60 * SECOND).await;
    let body = async |_: &mut Shared, attempt: Attempt| Ok::<_, Error>(attempt.downstream_key("bank"));
    assert_eq!(pay(&engine, "k").run_in(&mut tx, body).await, Ok(crashed.downstream_key("bank")));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_overlaps_under_its_old_name_whichever_store_the_engine_leaves() {
    let old = Shared::default();
    let mut tx = Shared::default();
    let engine = Shared::default().with(Fallback::new().store(old.clone()).renamed("charge", "pay").overlap());
    assert_eq!(run_in(pay(&engine, "k"), &mut tx, 1).await, Ok(1));
    assert_eq!(run_in(old.engine().operation("charge").key("k"), &mut tx, 2).await, Ok(1));
}

#[test]
fn an_overlap_needs_exactly_one_old_location() {
    let moved = || Fallback::new().store(Shared::default());
    let renamed = |from, to| Fallback::new().renamed(from, to);
    for (a, b, is_valid) in [
        (moved(), renamed("a", "b"), true),
        (moved().operation("a"), moved().operation("b"), true),
        (moved().operation("a"), moved(), false),
        (renamed("a", "c"), renamed("b", "c"), false),
        (renamed("a", "b"), renamed("b", "c"), false),
        (renamed("a", "b"), Fallback::new().before_tx(), false),
    ] {
        let built = Engine::builder(Shared::default()).fallback(a.overlap()).fallback(b.overlap()).build();
        assert_eq!(built.err(), (!is_valid).then_some(ConfigError::Overlap));
    }
}

#[tokio::test(start_paused = true)]
async fn listings_and_metrics_cover_old_names_and_stores() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let old = Shared::default();
    let new = Shared::default();
    let engine = new.with(Fallback::new().store(old.clone()).renamed("charge", "pay"));
    for (store, name, key) in [(&old, "charge", "a"), (&old, "pay", "b"), (&new, "pay", "c")] {
        fail(store.engine().operation(name).key(key), Errors::new().unknown(|_| true)).await;
        assert_eq!(run(pay(&engine, key), 1).await, Err(ErrorKind::UnknownOutcome));
    }
    assert_eq!(engine.unresolved("pay", Duration::ZERO).await.unwrap().len(), 3);
    let _sampler = engine.sample(60 * SECOND);
    sleep(SECOND).await;
    let measured = Measured::take(&recorder.snapshotter());
    assert_eq!(measured.count(FALLBACK_HITS, &[("operation", "pay")]), 2);
    let unknown = |name| measured.gauge(RECORDS, &[("operation", name), ("status", "unknown")]);
    assert_eq!([unknown("pay"), unknown("charge")], [Some(2.0), Some(1.0)]);
}

#[tokio::test(start_paused = true)]
async fn an_operator_reaches_the_deciding_record_if_both_stores_have_one() {
    let (old, new, engine) = moving();
    fail(pay(&new.engine(), "k"), Errors::new()).await;
    fail(pay(&old.engine(), "k"), Errors::new().unknown(|_| true)).await;
    let (identity, known) = engine.unresolved("pay", Duration::ZERO).await.unwrap().remove(0);
    assert_eq!(engine.inspect(&identity).await, old.engine().inspect(&identity).await);
    assert_eq!(engine.resolve(&identity, known.fence).completed(&7).await, Ok(ResolveReply::Resolved));
    assert_eq!(run(pay(&engine, "k"), 1).await, Ok(7));
}

fn replicated(fallback: Fallback) -> Engine {
    let policy = Policy::new().durability(LEVEL).on_unrecorded(OnUnrecorded::Fail);
    Engine::builder(Confirming::default()).policy(policy).fallback(fallback).build().expect("valid settings")
}

#[tokio::test(start_paused = true)]
async fn an_old_store_is_held_to_a_level_that_it_has_reached_or_was_given() {
    let old = |script: &[Wait]| Fallback::new().store(Confirming::new(script));
    for (fallback, expected) in [
        (Fallback::new().store(Shared::default()), [Ok(false); 2]),
        (old(&[TIMES_OUT; 4]), [Ok(false); 2]),
        (old(&[Wait::Succeeds, Wait::Succeeds, TIMES_OUT]), [Ok(true), Err(ErrorKind::NotDurable)]),
        (old(&[TIMES_OUT]).durability(LEVEL), [Err(ErrorKind::NotDurable), Ok(true)]),
        (old(&[TIMES_OUT; 4]).durability(Durability::Acknowledged), [Ok(true); 2]),
    ] {
        let engine = replicated(fallback.overlap());
        for (key, expected) in ["a", "b"].into_iter().zip(expected) {
            let result = pay(&engine, key).run(async |_| Ok::<Outcome<()>, Error>(().into())).await;
            assert_eq!(result.map(|outcome| outcome.is_durable()).map_err(|error| error.kind()), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_store_keeps_a_level_that_the_new_one_does_not_support() {
    let old = Confirming::new(&[TIMES_OUT, Wait::Succeeds, TIMES_OUT]);
    let engine = Shared::default().with(Fallback::new().store(old).durability(LEVEL).overlap());
    assert_eq!(run(pay(&engine, "a"), 1).await, Err(ErrorKind::NotDurable));
    for (key, is_durable) in [("b", false), ("c", true)] {
        let outcome = pay(&engine, key).run(async |_| Ok::<Outcome<()>, Error>(().into())).await;
        assert_eq!(outcome.unwrap().is_durable(), is_durable, "{key}");
    }
    assert!(!engine.preflight().await.unwrap().to_string().contains("Acknowledged"));
}

#[tokio::test(start_paused = true)]
async fn preflight_grades_an_old_store_while_it_takes_new_keys_and_warns_afterwards() {
    let weak = || Fallback::new().store(Confirming::default()).durability(Durability::Acknowledged);
    assert_eq!(replicated(weak().overlap()).preflight().await.unwrap().grade(Fault::Failover), Grade::Loses);
    let report = replicated(weak()).preflight().await.unwrap();
    assert_eq!(report.grade(Fault::Failover), Grade::Survives);
    assert!(report.to_string().contains("warning: fallback store: failover: loses"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn an_old_store_proves_each_level_separately() {
    let old = Confirming::new(&[Wait::Succeeds, Wait::Succeeds, TIMES_OUT, TIMES_OUT]);
    let engine = replicated(Fallback::new().store(old).overlap());
    assert_eq!(run(pay(&engine, "a"), 1).await, Ok(1));
    let stronger = Policy::inherit().durability(Durability::Replicated { replicas: 2, timeout: SECOND });
    assert_eq!(run(engine.operation("pay").policy(stronger).key("b"), 2).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn renames_and_moves_chain_in_any_combination() {
    let old = Shared::default();
    assert_eq!(run(old.engine().operation("bill").key("k"), 1).await, Ok(1));
    let there = || Fallback::new().store(old.clone());
    let elsewhere = || Fallback::new().store(Shared::default());
    for (first, second) in [
        (Fallback::new().renamed("bill", "charge"), there().renamed("charge", "pay")),
        (there().renamed("bill", "charge"), elsewhere().renamed("charge", "pay")),
        (there(), elsewhere().renamed("bill", "pay")),
    ] {
        let engine = Engine::builder(Shared::default()).fallback(first).fallback(second).build().unwrap();
        assert_eq!(run(pay(&engine, "k"), 2).await, Ok(1));
    }
    let reused = Shared::default().with(there().renamed("bill", "legacy")).operation("bill");
    assert_eq!(run(reused.key("k"), 2).await, Ok(2), "a freed name starts without records");
}

#[tokio::test(start_paused = true)]
async fn an_operator_resolves_an_old_record_by_its_current_name() {
    let store = Shared::default();
    fail(store.engine().operation("charge").key("k"), Errors::new().unknown(|_| true)).await;
    let engine = store.with(Fallback::new().renamed("charge", "pay"));
    let current = Identity::from_text("pay::k").unwrap();
    let Ok(InspectReply::Known(known)) = engine.inspect(&current).await else { panic!("no record") };
    assert_eq!(engine.resolve(&current, known.fence).completed(&7).await, Ok(ResolveReply::Resolved));
    assert_eq!(run(pay(&engine, "k"), 1).await, Ok(7));
}

#[cfg(feature = "cache")]
#[tokio::test(start_paused = true)]
async fn a_cached_result_needs_no_lookup() {
    let store = Shared::default();
    let cached = idem_core::CachedStore::new(store.clone(), 1 << 20, 60 * SECOND);
    let engine = Engine::builder(cached).fallback(Fallback::new().renamed("charge", "pay")).build().unwrap();
    assert_eq!(run(pay(&engine, "k"), 1).await, Ok(1));
    store.is_down.store(true, std::sync::atomic::Ordering::Relaxed);
    assert_eq!(run(pay(&engine, "k"), 2).await, Ok(1));
}
