//! Payments under `at_most_once`, which 0060c40 introduced, and under `recover` alone.

use std::cell::RefCell;
use std::future::pending;

use idem::{Attempt, Engine, idempotent, with_engine};
use tokio::sync::Notify;

use crate::fixture::{Fixture, Row, Server};
use crate::states::Failure;

const ORDER: &str = "order-1";

/// Engines on one store. The three functions have the same name, so each needs its own.
pub type Engines = [Engine; 3];

/// A provider that responds to a charge as `step` says, and whose lookups find a charge only if that is `found`.
struct Provider<'a> {
    step: &'a str,
    events: RefCell<Vec<String>>,
    hangs: Notify,
}

impl<'a> Provider<'a> {
    fn new(step: &'a str) -> Self {
        Self { step, events: RefCell::default(), hangs: Notify::new() }
    }

    fn note(&self, request: &str) {
        let attempt = Attempt::current();
        self.events.borrow_mut().push(format!("{request} {} {}", attempt.number(), attempt.downstream_key("bank")));
    }

    async fn submit(&self) -> Result<String, Failure> {
        self.note("charge");
        match self.step {
            "decline" => Err(Failure::Declined("old".to_owned())),
            "fail" => Err(Failure::Transient),
            "reject" => Err(Failure::Invalid),
            "hang" => {
                self.hangs.notify_one();
                pending().await
            }
            receipt => Ok(receipt.to_owned()),
        }
    }

    fn look_up(&self) -> Result<Option<String>, Failure> {
        self.note("lookup");
        if self.step == "unreachable" {
            return Err(Failure::Transient);
        }
        Ok((self.step == "found").then(|| "found".to_owned()))
    }

    async fn pay(&self, engines: &Engines, function: &str, cents: u32) -> Result<String, Failure> {
        let [first, second, third] = engines.clone();
        match function {
            "once" => with_engine(first, Box::pin(once(self, ORDER, cents))).await,
            "once_with_lookup" => with_engine(second, Box::pin(once_with_lookup(self, ORDER, cents))).await,
            "lookup_alone" => with_engine(third, Box::pin(lookup_alone(self, ORDER, cents))).await,
            _ => panic!("there is no function {function}"),
        }
    }
}

fn is_final(error: &Failure) -> bool {
    matches!(error, Failure::Declined(_))
}

#[idempotent(
    name = "payments.charge", key = order, skip(provider), lease = "1h", at_most_once,
    keep = is_final, reject = |error| matches!(error, Failure::Invalid),
)]
async fn once(provider: &Provider<'_>, order: &str, cents: u32) -> Result<String, Failure> {
    provider.submit().await
}

#[idempotent(
    name = "payments.charge", key = order, skip(provider), lease = "1h", at_most_once,
    keep = is_final, reject = |error| matches!(error, Failure::Invalid),
    recover = async { provider.look_up() }, recover_after = "at once",
)]
async fn once_with_lookup(provider: &Provider<'_>, order: &str, cents: u32) -> Result<String, Failure> {
    provider.submit().await
}

#[idempotent(
    name = "payments.charge", key = order, skip(provider), lease = "1h", unknown = |_| false,
    keep = is_final, reject = |error| matches!(error, Failure::Invalid),
    recover = async { provider.look_up() }, recover_after = "at once",
)]
async fn lookup_alone(provider: &Provider<'_>, order: &str, cents: u32) -> Result<String, Failure> {
    provider.submit().await
}

async fn forget(engines: &Engines) -> Result<bool, idem::Error> {
    engines[0].operation("payments.charge").key(ORDER).forget().await
}

/// Returns histories of one order. Each names a function, and then its steps.
fn histories() -> Vec<String> {
    let firsts = ["ok", "decline", "reject", "fail", "hang", "hang expire"];
    let mut all: Vec<_> = firsts.iter().chain(&["ok forget", "reject forget"]).map(|it| format!("once {it}")).collect();
    for function in ["once_with_lookup", "lookup_alone"] {
        all.extend(["fail", "hang expire"].map(|steps| format!("{function} {steps}")));
    }
    for start in ["once_with_lookup fail", "lookup_alone hang expire"] {
        all.extend(firsts.iter().chain(&["found", "unreachable"]).map(|steps| format!("{start} {steps}")));
    }
    all
}

/// Plays each history, and returns its records and what they mean.
pub async fn write(server: &impl Server, engines: &Engines) -> Vec<Fixture> {
    let mut fixtures = Vec::new();
    for case in histories() {
        server.load(&[]).await;
        let (function, steps) = case.split_once(' ').expect("a function and steps");
        for step in steps.split(' ') {
            if step == "expire" {
                let mut rows = server.dump().await;
                rows[0].ttl -= 2 * 3_600_000;
                server.load(&rows).await;
            } else if step == "forget" {
                assert!(forget(engines).await.expect("a reply"), "{case}");
            } else {
                let provider = Provider::new(step);
                let mut call = Box::pin(provider.pay(engines, function, 5));
                tokio::select! { _ = &mut call => {}, () = provider.hangs.notified() => {} }
                // A crashed process runs no destructors, which could release the claim.
                std::mem::forget(call);
                assert!(!provider.events.borrow().is_empty(), "{case}: step {step} did not reach the provider");
            }
        }
        let records = server.dump().await;
        let expected = probe(server, engines, &records).await;
        fixtures.push(Fixture { case, records, expected });
    }
    fixtures
}

/// Describes how each function treats `records`, also with a different amount and after `Call::forget`.
///
/// Each probe starts from `records` and calls twice, which shows whether a new result is found again.
pub async fn probe(server: &impl Server, engines: &Engines, records: &[Row]) -> Vec<String> {
    let mut results = Vec::new();
    for (function, step, cents, forgets) in [
        ("once", "new", 5, false),
        ("once_with_lookup", "new", 5, false),
        ("once_with_lookup", "found", 5, false),
        ("lookup_alone", "new", 5, false),
        ("once", "new", 6, false),
        ("once", "new", 6, true),
    ] {
        server.load(records).await;
        let provider = Provider::new(step);
        let note = |event| provider.events.borrow_mut().push(event);
        if forgets {
            note(format!("forget {:?}", forget(engines).await.map_err(|error| error.kind().as_str())));
        }
        for _ in 0..2 {
            note(match provider.pay(engines, function, cents).await {
                Ok(receipt) => receipt,
                Err(Failure::Idem(error)) => error.kind().as_str().to_owned(),
                Err(error) => format!("{error:?}"),
            });
        }
        results.push(provider.events.into_inner().join(", "));
    }
    results
}
