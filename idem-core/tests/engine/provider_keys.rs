//! The keys that a payment provider receives while the store fails or moves, and after an operator's corrections.

mod blocked;
mod faults;
mod migrations;
mod stable;

use std::time::Duration;

use idem_core::protocol::{AmendReply, Expected, InspectReply, Inspection, ResolveReply};
use idem_core::{Attempt, Call, Engine, Error, ErrorKind, Errors, Identity, Key, ProviderReply};
use tokio::time::sleep;

use crate::support::scripted::{Fault, Scripted};
use crate::support::server::SECOND;

const LABEL: &str = "charge";

#[derive(Debug, PartialEq, thiserror::Error)]
enum PayError {
    #[error("the provider declined the request with the key {0}")]
    Declined(String),
    #[error("the request with the key {0} timed out")]
    TimedOut(String),
    #[error("the provider saved a failure under the key {0}")]
    Failed(String),
    #[error(transparent)]
    Idem(#[from] Error),
}

/// How the provider responds to a request.
type Respond = fn(String) -> PayError;

fn is_declined(error: &PayError) -> bool {
    matches!(error, PayError::Declined(_))
}

fn identity(name: &'static str) -> Identity {
    Identity::new(name, None, &Key::of("order").expect("a key"))
}

/// Returns the provider key with the given `number` of the operation "pay".
fn key(number: u32) -> String {
    let first = identity("pay").downstream_key(LABEL);
    if number == 0 { first } else { format!("{first}-{number}") }
}

fn payment(engine: &Engine) -> Call {
    engine.operation("pay").key("order")
}

async fn send(attempt: &Attempt, respond: Respond) -> Result<(), PayError> {
    let classify = |error: &PayError| match error {
        PayError::Declined(_) => ProviderReply::Declined,
        PayError::Failed(_) => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    };
    attempt.with_stable_provider_key(LABEL, async |key| Err(respond(key)), classify).await
}

/// Returns the key that a failed payment has sent, or the kind of idem's error.
fn sent(result: Result<(), PayError>) -> Result<String, ErrorKind> {
    match result.expect_err("no payment succeeds") {
        PayError::Declined(key) | PayError::TimedOut(key) | PayError::Failed(key) => Ok(key),
        PayError::Idem(error) => Err(error.kind()),
    }
}

async fn pay(call: Call, respond: Respond) -> Result<String, ErrorKind> {
    sent(call.errors(Errors::new().reject(is_declined)).run(async |attempt| send(&attempt, respond).await).await)
}

async fn decline(engine: &Engine) -> Result<String, ErrorKind> {
    pay(payment(engine).at_most_once(), PayError::Declined).await
}

/// Makes a call whose key changes once a lookup or an operator has found that it had no effect.
async fn fail(engine: &Engine) -> Result<String, ErrorKind> {
    pay(payment(engine).at_most_once(), PayError::Failed).await
}

/// Makes a call whose `recover` finds nothing, and returns the keys that `recover` and the body have received.
async fn recover(engine: &Engine) -> [String; 2] {
    let mut looked_up = String::new();
    let lookup = async || {
        looked_up = sent(send(&Attempt::current(), PayError::TimedOut).await).expect("a key");
        Ok(None)
    };
    let call = payment(engine).at_most_once().recover(lookup).at_once();
    let result = call.run(async |attempt| send(&attempt, PayError::Failed).await).await;
    [looked_up, sent(result).expect("a key")]
}

async fn record(engine: &Engine) -> Inspection {
    match engine.inspect(&identity("pay")).await {
        Ok(InspectReply::Known(known)) => known,
        other => panic!("{other:?}"),
    }
}

async fn try_reject(engine: &Engine) -> Result<ResolveReply, Error> {
    engine.resolve(&identity("pay"), record(engine).await.fence).rejected().await
}

async fn reject(engine: &Engine) {
    assert_eq!(try_reject(engine).await, Ok(ResolveReply::Resolved));
}

#[tokio::test(start_paused = true)]
async fn recover_receives_the_key_that_was_sent_after_a_rejection_is_undone() {
    let engine = Engine::in_memory();
    assert_eq!(fail(&engine).await, Ok(key(0)));
    for number in 0..2 {
        reject(&engine).await;
        let undone = engine.amend(&identity("pay"), Expected::of(&record(&engine).await)).unknown().await;
        assert!(matches!(undone, Ok(AmendReply::Amended(_))), "{undone:?}");
        assert_eq!(recover(&engine).await, [key(number), key(number + 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_stays_blocked_until_its_rejection_has_stored_the_finding() {
    let store = Scripted::default();
    let engine = Engine::new(store.clone());
    assert_eq!(fail(&engine).await, Ok(key(0)));

    // The finding is read, and then written.
    store.script([Fault::None, Fault::Refused]);
    try_reject(&engine).await.unwrap_err();
    assert_eq!(fail(&engine).await, Err(ErrorKind::UnknownOutcome));

    store.script([Fault::None, Fault::Delayed(SECOND / 2)]);
    let meanwhile = async {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(fail(&engine).await, Err(ErrorKind::UnknownOutcome));
    };
    tokio::join!(reject(&engine), meanwhile);
    assert_eq!(fail(&engine).await, Ok(key(1)));
}
