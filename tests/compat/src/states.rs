//! Probes that reveal what a record means to the release that reads it.

use std::cell::RefCell;

use idem::call::{Errors, Judged};
use idem::{Engine, OnCrash, Policy};
use serde::{Deserialize, Serialize};

use crate::fixture::{Row, Server};

/// The errors of the probed operation.
#[derive(Debug, Serialize, Deserialize)]
pub enum Failure {
    Transient,
    Declined(String),
    Invalid,
    Timeout,
    #[serde(skip)]
    Idem(idem::Error),
}

impl From<idem::Error> for Failure {
    fn from(error: idem::Error) -> Self {
        Self::Idem(error)
    }
}

/// Builds a call of the probed operation. Cases that start with `nested` use a key whose text changed after c11a728.
pub fn call(engine: &Engine, case: &str, policy: Policy, cents: u32, may_time_out: bool) -> Judged<Failure> {
    let operation = engine.operation("pay").policy(policy);
    let call = if case.starts_with("nested") { operation.key(&(1, (2, 3))) } else { operation.key("k") };
    let call = call.fingerprint(&cents);
    let errors = Errors::new().keep(|error| matches!(error, Failure::Declined(_)));
    let errors = errors.reject(|error| matches!(error, Failure::Invalid));
    call.errors(if may_time_out { errors.unknown(|error| matches!(error, Failure::Timeout)) } else { errors })
}

/// Describes how `engine` treats `records` under `Rerun`, `Refuse` and `recover`, and with different arguments.
///
/// Each probe starts from `records` and calls twice, which shows whether a new result is found again.
pub async fn probe(server: &impl Server, engine: &Engine, case: &str, records: &[Row]) -> Vec<String> {
    let mut results = Vec::new();
    for (on_crash, cents) in [(OnCrash::Rerun, 5), (OnCrash::Refuse, 5), (OnCrash::Recover, 5), (OnCrash::Rerun, 6)] {
        server.load(records).await;
        let events = RefCell::new(Vec::new());
        let note = |event: String| events.borrow_mut().push(event);
        for _ in 0..2 {
            let call = call(engine, case, Policy::new().on_crash(on_crash), cents, false);
            let body = async |attempt: idem::Attempt| {
                let verb = if attempt.is_takeover() { "takeover" } else { "run" };
                note(format!("{verb} {} {}", attempt.number(), &attempt.downstream_key("bank")[..8]));
                Ok("new".to_owned())
            };
            let recover = async || {
                note("recover".to_owned());
                Ok(None)
            };
            let result = if on_crash == OnCrash::Recover {
                call.recover(recover).at_once().run(body).await
            } else {
                call.run(body).await
            };
            note(match result {
                Ok(value) => value,
                // This kind was renamed, and only it has a fencing token.
                Err(Failure::Idem(error)) if error.fence().is_some() => "unknown".to_owned(),
                Err(Failure::Idem(error)) => error.kind().as_str().to_owned(),
                Err(error) => format!("{error:?}"),
            });
        }
        results.push(events.into_inner().join(", "));
    }
    results
}
