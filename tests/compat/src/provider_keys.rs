//! Payments with provider keys, whose counters 99ffc32 introduced.

pub mod findings;
pub mod marks;

use std::cell::RefCell;

use idem::{Attempt, Engine, ProviderReply, idempotent, with_engine};

use crate::fixture::{Fixture, Row, Server};
use crate::states::Failure;

const TENANT: &str = "acme";
const ORDER: &str = "order-1";
const LABEL: &str = "production/charge";

/// Histories of one order. `expire` removes the call's own record, which the counter outlives.
const HISTORIES: [&str; 12] = [
    "ok",
    "timeout",
    "unreachable",
    "decline",
    "decline decline",
    "decline ok",
    "decline timeout",
    "decline unreachable",
    "timeout timeout",
    "timeout decline",
    "decline ok forget",
    "decline ok expire",
];

/// The keys that the provider has received, and the results of the calls.
type Events = RefCell<Vec<String>>;

fn classify(error: &Failure) -> ProviderReply {
    match error {
        Failure::Declined(_) => ProviderReply::Declined,
        Failure::Transient => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    }
}

/// Sends a lookup that finds no charge.
async fn look_up(events: &Events) -> Result<Option<String>, Failure> {
    let request = async |key| {
        events.borrow_mut().push(format!("lookup {key}"));
        Ok(None)
    };
    Attempt::current().with_stable_provider_key(LABEL, request, classify).await
}

/// Sends a charge, to which the provider responds as `step` says.
#[idempotent(
    name = "payments.charge", scope = TENANT, key = order, skip(events, step), at_most_once,
    reject = |error| matches!(error, Failure::Declined(_) | Failure::Invalid),
    recover = look_up(events), recover_after = "at once",
)]
async fn charge(events: &Events, order: &str, step: &str) -> Result<String, Failure> {
    let request = async |key| {
        events.borrow_mut().push(format!("charge {key}"));
        match step {
            "decline" => Err(Failure::Declined("old".to_owned())),
            "timeout" => Err(Failure::Timeout),
            "unreachable" => Err(Failure::Invalid),
            receipt => Ok(receipt.to_owned()),
        }
    };
    Attempt::current().with_stable_provider_key(LABEL, request, classify).await
}

async fn pay(engine: &Engine, events: &Events, step: &str) {
    let result = match with_engine(engine.clone(), Box::pin(charge(events, ORDER, step))).await {
        Ok(receipt) => receipt,
        Err(Failure::Idem(error)) => error.kind().as_str().to_owned(),
        Err(error) => format!("{error:?}"),
    };
    events.borrow_mut().push(result);
}

/// Returns whether `row` holds the number of a provider key.
pub fn is_counter(row: &Row) -> bool {
    row.key.contains("idem.provider_key::")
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
                "forget" => {
                    let call = engine.operation("payments.charge").scope(TENANT).key(ORDER);
                    assert!(call.forget().await.expect("a reply"), "{case}");
                }
                _ => pay(engine, &Events::default(), step).await,
            }
        }
        let records = server.dump().await;
        let expected = probe(server, engine, &records).await;
        fixtures.push(Fixture { case: case.to_owned(), records, expected });
    }
    fixtures
}

/// Describes the keys that the provider receives after `records`, with and without another decline.
pub async fn probe(server: &impl Server, engine: &Engine, records: &[Row]) -> Vec<String> {
    let mut results = Vec::new();
    for steps in [["new", "new"], ["decline", "new"]] {
        server.load(records).await;
        let events = Events::default();
        for step in steps {
            pay(engine, &events, step).await;
        }
        results.push(events.into_inner().join(", "));
    }
    results
}
