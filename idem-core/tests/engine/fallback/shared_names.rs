//! Calls whose other names are all shared, like those of an unnamed HTTP layer, claim before they look there.

use std::sync::atomic::Ordering::Relaxed;

use idem_core::macros::Alias;
use idem_core::{Call, Engine, ErrorKind, Errors, OnOutage, Policy};
use tokio::time::sleep;

use super::{SECOND, Shared, fail, interrupt, pay, run};

fn current(engine: &Engine, key: &str) -> Call {
    pay(engine, key).alias(Alias::default().name("shared").shared())
}

fn shared(engine: &Engine, key: &str) -> Call {
    engine.operation("shared").key(key)
}

#[tokio::test(start_paused = true)]
async fn a_first_call_reads_a_shared_name_once_and_a_replay_never() {
    let store = Shared::default();
    let engine = store.engine();
    for (value, requests) in [(1, 3), (2, 1)] {
        assert_eq!(run(current(&engine, "new"), value).await, Ok(1));
        assert_eq!(store.requests.swap(0, Relaxed), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_under_a_shared_name_outranks_every_other_record() {
    let engine = Shared::default().engine();
    fail(pay(&engine, "released"), Errors::new()).await;
    fail(pay(&engine, "unknown"), Errors::new().unknown(|_| true)).await;
    fail(pay(&engine, "mismatched").fingerprint(&9), Errors::new()).await;
    interrupt(pay(&engine, "crashed")).await;
    sleep(60 * SECOND).await;
    interrupt(pay(&engine, "running")).await;
    for key in ["absent", "released", "unknown", "mismatched", "crashed", "running"] {
        assert_eq!(run(shared(&engine, key), 1).await, Ok(1));
        for _ in 0..2 {
            assert_eq!(run(current(&engine, key), 2).await, Ok(1), "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unfinished_records_keep_their_meaning_under_either_name() {
    let engine = Shared::default().engine();
    for (name, call) in [("current", pay as fn(&Engine, &str) -> Call), ("shared", shared)] {
        let [running, unknown] = ["running", "unknown"].map(|state| format!("{name} {state}"));
        interrupt(call(&engine, &running)).await;
        fail(call(&engine, &unknown), Errors::new().unknown(|_| true)).await;
        assert_eq!(run(current(&engine, &running), 2).await, Err(ErrorKind::InFlight));
        assert_eq!(run(current(&engine, &unknown), 2).await, Err(ErrorKind::UnknownOutcome));
    }
}

#[tokio::test(start_paused = true)]
async fn the_outage_policy_applies_before_and_after_the_claim() {
    for (on_outage, runs) in [(OnOutage::Refuse, false), (OnOutage::RunUnprotected, true)] {
        for is_claimed in [false, true] {
            let store = Shared::default();
            if is_claimed { &store.fails_after_next_request } else { &store.is_down }.store(true, Relaxed);
            let engine = Engine::builder(store).policy(Policy::new().on_outage(on_outage)).build().unwrap();
            let result = run(current(&engine, "key"), 1).await;
            assert!(if runs { result == Ok(1) } else { matches!(result, Err(ErrorKind::Store(_))) }, "{result:?}");
        }
    }
}
