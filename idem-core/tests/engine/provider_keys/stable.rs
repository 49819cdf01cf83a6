//! `with_stable_provider_key` changes a key only after the provider has responded to it.

use idem_core::protocol::{Expected, InspectReply, ResolveReply};
use idem_core::{Engine, Errors, Fallback, Identity, Key};

use super::PayError::{Declined, Failed, TimedOut};
use super::{LABEL, Respond, identity, is_declined, key, payment, record, reject, send, sent};
use crate::support::scripted::{Fault, Scripted};

/// Makes a call whose lookup, if it has one, finds nothing. Returns the key that it has sent.
async fn pay(engine: &Engine, respond: Respond) -> String {
    let call = payment(engine).at_most_once().errors(Errors::new().reject(is_declined));
    sent(call.recover(async || Ok(None)).at_once().run(async |attempt| send(&attempt, respond).await).await)
        .expect("a key")
}

async fn run_again(engine: &Engine) {
    let reply = engine.resolve(&identity("pay"), record(engine).await.fence).run_again().await;
    assert_eq!(reply, Ok(ResolveReply::Resolved));
}

fn counter() -> Identity {
    Identity::new("idem.provider_key", None, &Key::of(&key(0)).expect("a key"))
}

async fn lose_counter(engine: &Engine) {
    let counter = counter();
    let Ok(InspectReply::Known(known)) = engine.inspect(&counter).await else { panic!("no counter") };
    engine.amend(&counter, Expected::of(&known)).erase().await.expect("a reply");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_or_a_rejection_changes_only_a_key_that_has_failed() {
    for rejects in [false, true] {
        let engine = Engine::in_memory();
        let steps: [(Respond, u32); 8] = [
            (TimedOut, 0),
            (TimedOut, 0),
            (Failed, 0),
            (TimedOut, 1),
            (Declined, 1),
            (Failed, 2),
            (Failed, 3),
            (TimedOut, 4),
        ];
        for (respond, number) in steps {
            assert_eq!(pay(&engine, respond).await, key(number), "rejects: {rejects}");
            if rejects {
                reject(&engine).await;
            }
        }
        assert_eq!(engine.provider_key(&identity("pay"), LABEL).await, Ok(key(4)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_key_stays_until_a_finding_that_follows_the_failure() {
    let engine = Engine::in_memory();
    pay(&engine, TimedOut).await;
    reject(&engine).await;
    assert_eq!(pay(&engine, Failed).await, key(0));
    run_again(&engine).await;
    assert_eq!(pay(&engine, Failed).await, key(0));

    // The rejection now looks new, but it is older than the failure.
    lose_counter(&engine).await;
    run_again(&engine).await;
    assert_eq!(pay(&engine, Failed).await, key(0));
    assert_eq!(pay(&engine, TimedOut).await, key(1));
}

#[tokio::test(start_paused = true)]
async fn a_finding_that_leaves_the_key_unchanged_is_used_up() {
    // `with_provider_key` of release 0.1.21 advances a counter whose fencing token is lower than the finding's.
    for declines in 0..2 {
        let engine = Engine::in_memory();
        for _ in 0..declines {
            pay(&engine, Declined).await;
        }
        assert_eq!(pay(&engine, TimedOut).await, key(declines));
        reject(&engine).await;
        assert_eq!(pay(&engine, TimedOut).await, key(declines));
        let counter = engine.read(&counter()).await.expect("a reply").record.expect("a counter");
        let stored: serde_json::Value = counter.state.kept().expect("a value").1.decode().expect("JSON");
        assert_eq!(stored["fence"], record(&engine).await.fence.get());
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_call_only_reads_the_finding_and_the_counter() {
    let store = Scripted::default();
    pay(&Engine::new(store.clone()), TimedOut).await;
    assert_eq!(store.requests(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failure_whose_mark_cannot_be_stored_is_returned_and_takes_one_more_attempt() {
    let store = Scripted::default();
    let engine = Engine::new(store.clone());
    store.script([Fault::None, Fault::None, Fault::None, Fault::Denied]);
    for number in [0, 0, 1] {
        assert_eq!(pay(&engine, Failed).await, key(number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mark_counts_in_whichever_store_of_a_move_comes_next() {
    let (old, new) = (Scripted::default(), Scripted::default());
    let moving = |fallback| Engine::builder(new.clone()).fallback(fallback).build().unwrap();
    let overlap = moving(Fallback::new().store(old.clone()).overlap());
    let switch = moving(Fallback::new().store(old));
    let steps: [(&Engine, Respond, u32); 5] = [
        (&overlap, Failed, 0),
        (&switch, Failed, 1),
        (&overlap, TimedOut, 2),
        (&switch, Failed, 2),
        (&overlap, Failed, 3),
    ];
    for (engine, respond, number) in steps {
        assert_eq!(pay(engine, respond).await, key(number));
        reject(engine).await;
    }
}
