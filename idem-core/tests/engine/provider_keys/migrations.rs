//! Provider keys in each step of a move or a rename.

use std::sync::atomic::Ordering::SeqCst;

use idem_core::protocol::{AmendReply, Expected, InspectReply, ResolveReply};
use idem_core::{Engine, ErrorKind, Fallback, MemoryStore, StoreErrorKind};

use super::{LABEL, PayError, decline, fail, identity, key, pay, payment, record, recover, reject};
use crate::support::scripted::{Fault, Scripted};
use crate::support::server::{FAILS_OPEN, SECOND, Server};

/// The stores of a move, and an engine for each step.
struct Move {
    old: Scripted,
    before: Engine,
    overlap: Engine,
    switch: Engine,
    after: Engine,
}

impl Move {
    /// Starts with two declined keys, and the third one in doubt.
    async fn with_key_2_in_doubt() -> Self {
        let old = Scripted::default();
        let new = Scripted::default();
        let moving = |fallback| Engine::builder(new.clone()).fallback(fallback).build().expect("an engine");
        let overlap = moving(Fallback::new().store(old.clone()).overlap());
        let switch = moving(Fallback::new().store(old.clone()));
        let before = Engine::new(old.clone());
        assert_eq!(decline(&before).await, Ok(key(0)));
        assert_eq!(decline(&overlap).await, Ok(key(1)));
        assert_eq!(fail(&switch).await, Ok(key(2)));
        Self { old, before, overlap, switch, after: Engine::new(new) }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejection_continues_the_numbering_in_whichever_store_comes_next() {
    let Move { overlap, switch, after, .. } = Move::with_key_2_in_doubt().await;
    for (number, engine) in (3..).zip([&switch, &overlap, &overlap, &switch, &switch, &after]) {
        reject(engine).await;
        assert_eq!(fail(engine).await, Ok(key(number)));
        assert_eq!(switch.provider_key(&identity("pay"), LABEL).await, Ok(key(number)));
    }
}

/// The command line knows only one store.
#[tokio::test(start_paused = true)]
async fn a_rejection_in_only_one_store_changes_the_key_once() {
    let Move { before, overlap, switch, after, .. } = Move::with_key_2_in_doubt().await;
    reject(&before).await;
    assert_eq!(fail(&switch).await, Ok(key(3)));
    reject(&after).await;
    assert_eq!(fail(&overlap).await, Ok(key(4)));
    assert_eq!(recover(&switch).await, [key(4), key(5)]);
}

#[tokio::test(start_paused = true)]
async fn forgetting_a_record_during_a_move_does_not_change_the_key() {
    let Move { switch, after, .. } = Move::with_key_2_in_doubt().await;
    let forgotten = switch.amend(&identity("pay"), Expected::of(&record(&switch).await)).forget().await;
    assert!(matches!(forgotten, Ok(AmendReply::Amended(_))), "{forgotten:?}");
    assert_eq!(fail(&switch).await, Ok(key(2)));
    assert_eq!(recover(&after).await, [key(2), key(3)]);
}

#[tokio::test(start_paused = true)]
async fn a_key_in_doubt_is_kept_although_an_earlier_release_has_restarted_the_numbering() {
    let Move { switch, after, .. } = Move::with_key_2_in_doubt().await;
    reject(&switch).await;
    // Like release 0.1.6, this engine reads only the counter of the new store.
    assert_eq!(decline(&after).await, Ok(key(0)));
    assert_eq!(fail(&after).await, Ok(key(1)));
    assert_eq!(switch.provider_key(&identity("pay"), LABEL).await, Ok(key(1)));
    assert_eq!(recover(&switch).await, [key(1), key(3)]);
}

#[tokio::test(start_paused = true)]
async fn no_request_is_sent_if_the_counter_of_the_old_store_cannot_be_read() {
    let Move { old, switch, .. } = Move::with_key_2_in_doubt().await;
    reject(&switch).await;
    old.script([Fault::Denied]);
    assert_eq!(fail(&switch).await, Err(ErrorKind::Store(StoreErrorKind::Unavailable)));
}

#[tokio::test(start_paused = true)]
async fn no_request_is_sent_if_the_old_store_rejects_the_read_as_misconfigured() {
    let Move { old, switch, .. } = Move::with_key_2_in_doubt().await;
    reject(&switch).await;
    old.script([Fault::Config]);
    assert_eq!(fail(&switch).await, Err(ErrorKind::Config));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_does_without_the_old_store_still_gets_its_keys() {
    let down = Server::new(1, 1);
    down.0.is_down.store(true, SeqCst);
    for fallback in [Fallback::new().store(down.clone()), Fallback::new().store(down).operation("another")] {
        let engine = Engine::builder(MemoryStore::new()).policy(FAILS_OPEN).fallback(fallback).build().unwrap();
        for number in 0..2 {
            assert_eq!(pay(payment(&engine), PayError::Declined).await, Ok(key(number)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_store_whose_grants_come_too_late_still_provides_its_counter() {
    let old = Server::new(10, 1);
    assert_eq!(decline(&Engine::new(old.clone())).await, Ok(key(0)));
    old.0.millis.store(450, SeqCst);
    let new = Scripted::default();
    let builder = Engine::builder(new.clone()).fallback(Fallback::new().store(old).overlap());
    let engine = builder.policy(FAILS_OPEN.lease(SECOND / 2)).build().unwrap();
    assert_eq!(pay(payment(&engine), PayError::Declined).await, Ok(key(1)));
    assert_eq!(record(&Engine::new(new)).await.attempt, 1, "the call has claimed in the new store");
}

#[tokio::test(start_paused = true)]
async fn a_rename_reports_the_key_in_doubt_and_reuses_none() {
    let store = Scripted::default();
    let renaming = |fallback| Engine::builder(store.clone()).fallback(fallback).build().unwrap();
    let overlap = renaming(Fallback::new().renamed("old", "pay").overlap());
    let switch = renaming(Fallback::new().renamed("old", "pay"));
    assert_eq!(switch.provider_key(&identity("pay"), LABEL).await, Ok(key(0)));

    let mut keys = vec![decline(&overlap).await.unwrap()];
    // An operator may use the name that a listing shows, or the current one.
    for (engine, name) in [(&overlap, "old"), (&switch, "pay"), (&overlap, "pay"), (&switch, "pay"), (&overlap, "old")]
    {
        let sent = fail(engine).await.unwrap();
        assert!(!keys.contains(&sent), "{sent} after {keys:?}");
        assert_eq!(switch.provider_key(&identity("pay"), LABEL).await.as_ref(), Ok(&sent));
        keys.push(sent);
        let Ok(InspectReply::Known(record)) = switch.inspect(&identity(name)).await else { panic!("no record") };
        assert_eq!(switch.resolve(&identity(name), record.fence).rejected().await, Ok(ResolveReply::Resolved));
    }
}
