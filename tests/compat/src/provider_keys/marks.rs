//! The records of `Attempt::with_stable_provider_key`, which b619454 introduced: the mark of a failed key, and a counter
//! with the number 0.

use idem::call::Errors;
use idem::{Attempt, Engine};

use super::{Events, LABEL, ORDER, TENANT, classify, findings, is_counter};
use crate::fixture::{Fixture, Row, Server};
use crate::states::Failure;

/// Histories of one order. `expire` removes the call's own record, which the others outlive.
const HISTORIES: [&str; 11] = [
    "fail",
    "fail expire",
    "fail rejected",
    "fail fail",
    "fail timeout",
    "decline fail",
    "timeout fail",
    "timeout timeout",
    "timeout ok",
    "timeout rejected timeout expire",
    "timeout rejected fail expire",
];

/// Sends a charge, to which the provider responds as `step` says.
async fn charge(attempt: Attempt, events: &Events, step: &str) -> Result<String, Failure> {
    let request = async |key| {
        events.borrow_mut().push(format!("charge {key}"));
        match step {
            "decline" => Err(Failure::Declined("old".to_owned())),
            "fail" => Err(Failure::Transient),
            "timeout" => Err(Failure::Timeout),
            receipt => Ok(receipt.to_owned()),
        }
    };
    attempt.with_stable_provider_key(LABEL, request, classify).await
}

/// Makes the call of the parent module, with a lookup that finds nothing. Only one annotated function can have its name.
async fn pay(engine: &Engine, events: &Events, step: &str) {
    let call = engine.operation("payments.charge").scope(TENANT).key(ORDER).at_most_once();
    let errors = Errors::new().reject(|error| matches!(error, Failure::Declined(_)));
    let call = call.errors(errors).recover(async || Ok(None)).at_once();
    let result = Box::pin(call.run(async |attempt| charge(attempt, events, step).await)).await;
    events.borrow_mut().push(format!("{result:?}"));
}

/// Plays each history, and returns its records and what they mean.
pub async fn write(server: &impl Server, engine: &Engine) -> Vec<Fixture> {
    let mut fixtures = Vec::new();
    for case in HISTORIES {
        server.load(&[]).await;
        for step in case.split(' ') {
            match step {
                "expire" => {
                    let mut rows = server.dump().await;
                    rows.retain(is_counter);
                    server.load(&rows).await;
                }
                "rejected" => findings::reject(engine).await,
                _ => pay(engine, &Events::default(), step).await,
            }
        }
        let records = server.dump().await;
        let expected = probe(server, engine, &records).await;
        fixtures.push(Fixture { case: case.to_owned(), records, expected });
    }
    fixtures
}

/// Describes the keys that the provider receives after `records`, also if the first request times out or fails,
/// and the key that an operator is shown.
pub async fn probe(server: &impl Server, engine: &Engine, records: &[Row]) -> Vec<String> {
    let mut results = findings::probe(server, engine, records).await;
    for first in ["timeout", "fail"] {
        server.load(records).await;
        let events = Events::default();
        pay(engine, &events, first).await;
        pay(engine, &events, "new").await;
        results.push(events.into_inner().join(", "));
    }
    results
}
