//! Forgetting a key, in one location or several.

use std::sync::atomic::Ordering::Relaxed;

use idem_core::protocol::{AmendReply, Expected, InspectReply};
use idem_core::{Engine, Error, ErrorKind, Errors, Fallback, Identity, Key, Policy};
use tokio::time::sleep;

use super::{SECOND, Shared, fail, interrupt, moving, pay, run};
use crate::support::confirming::{Confirming, LEVEL, TIMES_OUT, Wait};

fn identity() -> Identity {
    Identity::new("pay", None, &Key::of("a").expect("a key"))
}

/// Forgets the record that `inspect` finds, as the CLI does.
async fn forget(engine: &Engine) -> Result<AmendReply, Error> {
    let InspectReply::Known(known) = engine.inspect(&identity()).await? else { panic!("no record") };
    engine.amend(&identity(), Expected::of(&known)).forget().await
}

#[tokio::test(start_paused = true)]
async fn forget_makes_a_key_reusable_in_every_record_state() {
    for kind in ["completed", "released", "unknown", "running", "crashed", "rejected after a crash"] {
        let engine = Engine::in_memory();
        let call = |card: &str| pay(&engine, "a").fingerprint(card);
        match kind {
            "completed" => drop(run(call("first"), 1).await),
            "released" => fail(call("first"), Errors::new()).await,
            "unknown" => fail(call("first"), Errors::new().unknown(|_| true)).await,
            _ => drop(interrupt(call("first")).await),
        }
        if kind.contains("crash") {
            sleep(31 * SECOND).await;
        }
        if kind.starts_with("rejected") {
            fail(call("first"), Errors::new().reject(|_| true)).await;
        }
        assert!(matches!(forget(&engine).await, Ok(AmendReply::Amended(_))), "{kind}");
        assert_eq!(call("any").forget().await, Ok(false), "{kind}");
        fail(call("declined").at_most_once(), Errors::new().reject(|_| true)).await;
        assert_eq!(run(call("good").at_most_once(), 2).await, Ok(2), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deferred_confirmation_does_not_restore_a_forgotten_result() {
    let store = Confirming::new(&[TIMES_OUT, Wait::Takes(SECOND)]);
    let engine = store.engine(Policy::new().result_durability(LEVEL));
    assert_eq!(run(pay(&engine, "a"), 1).await, Ok(1));
    assert_eq!(pay(&engine, "a").forget().await, Ok(true));
    sleep(10 * SECOND).await;
    assert_eq!(engine.inspect(&identity()).await, Ok(InspectReply::Absent));
    assert_eq!(engine.list(None).next_page().await, Ok(Some(Vec::new())));
    assert_eq!(run(pay(&engine, "a"), 2).await, Ok(2));
}

/// Returns two stores that each have a record of the key, and an engine on both. The old store's result decides.
async fn in_two_stores() -> (Shared, Shared, Engine) {
    let (old, new, engine) = moving();
    fail(pay(&new.engine(), "a").fingerprint("first"), Errors::new()).await;
    assert_eq!(run(pay(&old.engine(), "a").fingerprint("first"), 1).await, Ok(1));
    (old, new, engine)
}

#[tokio::test]
async fn a_key_is_forgotten_in_every_location() {
    let (_, _, engine) = in_two_stores().await;
    assert_eq!(pay(&engine, "a").forget().await, Ok(true));
    assert_eq!(run(pay(&engine, "a").fingerprint("second"), 2).await, Ok(2));

    let (_, _, engine) = in_two_stores().await;
    assert!(matches!(forget(&engine).await, Ok(AmendReply::Amended(_))));
    assert_eq!(run(pay(&engine, "a").fingerprint("second"), 2).await, Ok(2));
}

#[tokio::test]
async fn a_hashed_key_is_forgotten_under_its_old_name() {
    let store = Shared::default();
    let key = "k".repeat(300);
    assert_eq!(run(store.engine().operation("old").key(&key), 1).await, Ok(1));
    let engine = store.with(Fallback::new().renamed("old", "pay"));
    assert_eq!(pay(&engine, &key).forget().await, Ok(true));
    assert_eq!(run(pay(&engine, &key), 2).await, Ok(2));
}

#[tokio::test]
async fn a_store_that_fails_makes_forget_fail_without_a_visible_change() {
    let is_store_error = |error: Error| matches!(error.kind(), ErrorKind::Store(_));
    for fails_at_once in [true, false] {
        let (old, _, engine) = in_two_stores().await;
        if fails_at_once { &old.is_down } else { &old.fails_after_next_request }.store(true, Relaxed);
        assert!(pay(&engine, "a").forget().await.is_err_and(is_store_error));
        assert!(engine.inspect(&identity()).await.is_err_and(is_store_error));
        old.is_down.store(false, Relaxed);
        assert_eq!(run(pay(&engine, "a").fingerprint("first"), 2).await, Ok(1));
    }
}
