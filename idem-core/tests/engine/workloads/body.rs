//! The user's code in a call: the body, `recover`, and the types that they return.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use idem_core::{Attempt, Error, ProviderReply};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::call;
use super::history::{Body, BodyExit, Call, Charge, Lookup, Role};
use super::process::Process;
use super::provider::Response;
use super::service::{BatchKind, Load, Operation, Plan, Setting};
use super::traffic::Arrival;

pub(super) const LABEL: &str = "charge";
/// The text of a receipt that the settling job has stored.
const SETTLED: &str = "settled";
const LARGE_RESULT: usize = 600;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The call that made the receipt.
    pub(super) source: usize,
    text: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Failure {
    Timeout,
    ServerError,
    Declined,
    Final {
        source: usize,
    },
    InDoubt,
    #[serde(skip)]
    Idem(Error),
}

/// A call that has begun.
pub(super) struct Running {
    pub(super) process: Process,
    pub(super) arrival: Arrival,
    /// The call's index in the history.
    pub(super) index: usize,
}

impl Receipt {
    pub(super) fn settled(source: usize) -> Self {
        Self { source, text: SETTLED.to_owned() }
    }

    fn new(source: usize, operation: &Operation) -> Self {
        let length = if operation.has(Setting::LargeResult) { LARGE_RESULT } else { 0 };
        Self { source, text: "x".repeat(length) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Idem(error)
    }
}

impl Running {
    pub(super) fn now(&self) -> Duration {
        self.process.host.now()
    }

    pub(super) fn operation(&self) -> &Operation {
        &self.process.host.service().operations[self.arrival.operation]
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Call)) {
        change(&mut self.process.host.enter().history.calls[self.index]);
    }

    fn update_body(&self, change: impl FnOnce(&mut Body)) {
        self.update(|call| change(call.body.as_mut().expect("the body has begun")));
    }

    fn update_lookup(&self, change: impl FnOnce(&mut Lookup)) {
        self.update(|call| change(call.lookup.as_mut().expect("the lookup has begun")));
    }
}

/// Runs a closure when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

pub(super) async fn run(running: &Running, attempt: Attempt) -> Result<Receipt, Failure> {
    let now = running.now();
    let body = Body {
        period: now..now,
        is_protected: attempt.is_protected(),
        lease_left: attempt.remaining(),
        charge: None,
        exit: BodyExit::Dropped,
    };
    running.update(|call| call.body = Some(body));
    let _end = OnDrop(|| running.update_body(|body| body.period.end = running.now()));

    let result = match (running.arrival.role, running.operation().load) {
        (Role::Job, Load::Batch { size, width, kind: BatchKind::Payout }) => {
            pay_out(running, &attempt, size, width).await
        }
        (Role::Job, _) => {
            call::items(running.process.clone(), running.arrival.operation).await;
            Ok(())
        }
        _ if running.operation().has(Setting::ProviderKey) => {
            send_with_key(running, &attempt, LABEL, |key| charge(running, Some(key))).await
        }
        _ => charge(running, None).await,
    };
    let exit = match result {
        Ok(()) => Some(BodyExit::Succeeded),
        Err(Failure::Timeout | Failure::ServerError) => Some(BodyExit::Failed),
        Err(Failure::Declined) => Some(BodyExit::Rejected),
        Err(Failure::Final { .. }) => Some(BodyExit::Kept),
        Err(Failure::InDoubt) => Some(BodyExit::InDoubt),
        Err(Failure::Idem(_)) => None,
    };
    running.update_body(|body| body.exit = exit.unwrap_or(body.exit));
    result.map(|()| Receipt::new(running.index, running.operation()))
}

/// Calls `Attempt::with_stable_provider_key`, and records it if that fails.
async fn send_with_key<F: Future<Output = Result<(), Failure>>>(
    running: &Running,
    attempt: &Attempt,
    label: &str,
    request: impl FnOnce(String) -> F,
) -> Result<(), Failure> {
    let since = running.now();
    let classify = |error: &Failure| match error {
        Failure::Declined => ProviderReply::Declined,
        Failure::ServerError => ProviderReply::Failed,
        _ => ProviderReply::Unknown,
    };
    let result = attempt.with_stable_provider_key(label, request, classify).await;
    if let Err(Failure::Idem(_)) = result {
        running.update_body(|body| body.exit = BodyExit::LacksProviderKey(since));
    }
    result
}

async fn pay_out(running: &Running, attempt: &Attempt, size: u32, width: u32) -> Result<(), Failure> {
    let send = |_| async {
        work(running.operation().body).await;
        Ok(())
    };
    let pay = |item: u32| async move { send_with_key(running, attempt, &format!("item {item}"), send).await };
    stream::iter(0..size).map(Ok).try_for_each_concurrent(width as usize, pay).await
}

/// Sends a request to the provider, which takes effect halfway through the body.
async fn charge(running: &Running, key: Option<String>) -> Result<(), Failure> {
    let Arrival { work: time, plan, .. } = running.arrival;
    work(time / 2).await;
    let response = {
        let state = &mut *running.process.host.enter();
        let call = &mut state.history.calls[running.index];
        let response = state.provider.charge(&call.identity, key.as_deref(), running.index, plan);
        call.body.as_mut().expect("the body has begun").charge = Some(Charge { at: running.now(), key, response });
        response
    };
    work(time / 2).await;
    match (response, plan) {
        (Response::ServerError, _) => Err(Failure::ServerError),
        (Response::Charged(_), Plan::LosesReply) => Err(Failure::Timeout),
        (Response::Declined, Plan::FailsForGood) => Err(Failure::Final { source: running.index }),
        (Response::Declined, _) => Err(Failure::Declined),
        (Response::Charged(_), Plan::IsInDoubt) => Err(Failure::InDoubt),
        (Response::Charged(_), Plan::Panics) => {
            running.update_body(|body| body.exit = BodyExit::Panicked);
            // Unlike `panic!`, this prints nothing.
            std::panic::resume_unwind(Box::new("a planned panic"))
        }
        (Response::Charged(_), _) => Ok(()),
    }
}

/// Looks the order up at the provider, by its provider key if it has one.
pub(super) async fn recover(running: &Running) -> Result<Option<Receipt>, Failure> {
    let now = running.now();
    running.update(|call| call.lookup = Some(Lookup { period: now..now, finding: None, has_returned: false }));
    let _end = OnDrop(|| running.update_lookup(|lookup| lookup.period.end = running.now()));

    let result = if running.operation().has(Setting::ProviderKey) {
        Attempt::current()
            .with_stable_provider_key(LABEL, |key| look_up(running, Some(key)), |_| ProviderReply::Unknown)
            .await
    } else {
        look_up(running, None).await
    };
    running.update_lookup(|lookup| lookup.has_returned = true);
    Ok(result?.then(|| Receipt::new(running.index, running.operation())))
}

async fn look_up(running: &Running, key: Option<String>) -> Result<bool, Failure> {
    work(running.arrival.work).await;
    if running.arrival.plan == Plan::Errs {
        return Err(Failure::Timeout);
    }
    let state = &mut *running.process.host.enter();
    let call = &mut state.history.calls[running.index];
    let is_charged = state.provider.look_up(&call.identity, key.as_deref()).is_some();
    call.lookup.as_mut().expect("the lookup has begun").finding = Some((running.now(), is_charged));
    Ok(is_charged)
}

async fn work(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}
