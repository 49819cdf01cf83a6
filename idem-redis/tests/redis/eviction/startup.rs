//! `ready`, fallbacks and warnings on a server that evicts records.

use std::time::Duration;

use idem_core::preflight::{Fault, Grade};
use idem_core::{CachedStore, Engine, EngineBuilder, Error, Fallback, OnCrash, Policy, Store};
use test_support::Monitor;

use super::{SECTIONS, allowing, assert_refused, evict, evicting_server, pay, payment, repair, store};
use crate::callers::call;
use crate::servers::count_logged;
use crate::servers::{PATIENT_TIMEOUT, has_record, patient, run, server};

fn for_payments(store: impl Store) -> EngineBuilder {
    Engine::builder(store).store_timeout(PATIENT_TIMEOUT).policy(Policy::new().at_most_once())
}

async fn assert_not_ready(builder: EngineBuilder) {
    let engine = builder.build().unwrap();
    let message = engine.ready().await.unwrap_err().to_string();
    assert!(message.contains("maxmemory-policy noeviction") && message.contains("allow_eviction"), "{message}");
    assert_refused(call(&engine, "k").await);
}

#[tokio::test]
async fn ready_fails_only_if_the_engines_own_policy_would_be_refused() {
    let server = evicting_server();
    assert_not_ready(for_payments(store(&server))).await;
    assert_not_ready(Engine::builder(store(&server)).policy(Policy::new().on_crash(OnCrash::Refuse))).await;
    patient(store(&server)).ready().await.unwrap();
    for_payments(allowing(&server)).build().unwrap().ready().await.unwrap();
}

#[tokio::test]
async fn wrappers_keep_the_refusal_and_its_exceptions() {
    let server = evicting_server();
    let cached = || CachedStore::new(store(&server), 1 << 20, Duration::from_mins(1));
    assert_not_ready(for_payments(cached())).await;
    Engine::new(cached()).ready().await.unwrap();
    let faulty = || idem::testing::FaultyStore::new(store(&server));
    assert_not_ready(for_payments(faulty())).await;
    Engine::new(faulty()).ready().await.unwrap();
}

#[tokio::test]
async fn ready_notices_a_change_in_either_direction() {
    let server = server();
    let engine = for_payments(store(&server)).build().unwrap();
    engine.ready().await.unwrap();
    evict(&server);
    engine.ready().await.unwrap_err();
    assert_refused(call(&engine, "k").await);
    repair(&server);
    engine.ready().await.unwrap();
}

#[tokio::test]
async fn preflight_grades_an_evicting_server_unless_its_policy_would_be_refused() {
    let server = evicting_server();
    let engine = patient(store(&server));
    assert_eq!(engine.preflight().await.unwrap().grade(Fault::FullMemory), Grade::Loses);
    let error = engine.preflight_for(Policy::inherit().at_most_once()).await.unwrap_err();
    assert!(error.to_string().contains("allow_eviction"), "{error}");
}

#[tokio::test]
async fn a_service_can_move_off_an_evicting_server() {
    let old = evicting_server();
    let new = server();
    let moving = |fallback| for_payments(store(&new)).fallback(fallback).build().unwrap();
    let overlap = moving(Fallback::new().store(allowing(&old)).overlap());
    let switch = moving(Fallback::new().store(store(&old)));
    // An overlap claims new keys in the old store.
    let strict_overlap = moving(Fallback::new().store(store(&old)).overlap());
    for engine in [&overlap, &switch, &strict_overlap] {
        engine.ready().await.unwrap();
    }
    assert_refused(pay(&strict_overlap, "finished").await);

    assert_eq!(pay(&overlap, "finished").await, Ok(true));
    payment(&overlap, "unknown").run(async |_| Err::<(), Option<Error>>(None)).await.unwrap_err();
    assert_eq!(pay(&switch, "finished").await, Ok(false));
    let recovering = payment(&switch, "unknown").recover(async || Ok::<_, Error>(None)).at_once();
    assert_eq!(recovering.run(async |attempt| Ok(attempt.number())).await, Ok(2));
    assert_eq!(pay(&switch, "new").await, Ok(true));
    assert_eq!([has_record(&old, "unknown"), has_record(&old, "new"), has_record(&new, "new")], [true, false, true]);
}

#[tokio::test]
async fn connecting_warns_of_eviction_once() {
    for (server, expected) in [(evicting_server(), 1), (server(), 0)] {
        let engine = patient(store(&server));
        let first_call = async { assert_eq!(call(&engine, "k").await, Ok(true)) };
        assert_eq!(count_logged("may evict records", first_call).await, expected);
        run(&server, "CLIENT KILL TYPE normal");
        assert_eq!(count_logged("may evict records", async { engine.ready().await.unwrap() }).await, 0);
    }
}

#[tokio::test]
async fn ready_reads_the_settings_once() {
    let server = server();
    let engine = patient(store(&server));
    // The first check opens the connection, and the second finds it open.
    for _ in 0..2 {
        let monitor = Monitor::start(&server).unwrap();
        engine.ready().await.unwrap();
        let commands = monitor.take().unwrap();
        assert_eq!(commands.iter().filter(|command| command.name() == "INFO").count(), SECTIONS);
    }
}
