//! Makes calls as a service's callers do, and records how they end.

use std::future::{pending, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use idem_core::macros::{Site, detached, returns};
use idem_core::{Error, Errors, Identity, Key, Outcome};
use tokio::time::sleep;

use super::body::{self, Failure, Receipt, Running};
use super::history::{Call, Ending, Role};
use super::process::Process;
use super::service::{BatchKind, Load, Plan, Setting};
use super::store::retention_of;
use super::traffic::{self, Arrival};

/// `detached` uses the site only for the name in its errors.
static SITE: Site = Site::new("detached");

const ERRORS: Errors<Failure> = Errors::new()
    .reject(|error| matches!(error, Failure::Declined))
    .keep(|error| matches!(error, Failure::Final { .. }))
    .unknown(|error| matches!(error, Failure::InDoubt));

/// Makes one call, until its caller runs out of patience or its process cancels it.
pub(super) async fn request(process: Process, arrival: Arrival) {
    let give_up_at = arrival.patience.map(|patience| process.host.now() + patience);
    until(&process, give_up_at, call(process.clone(), arrival)).await;
}

/// Runs the batch that is the operation with this index.
pub(super) async fn batch(process: Process, index: usize) {
    let operation = &process.host.service().operations[index];
    let Load::Batch { size, kind, .. } = operation.load else { return };
    process.host.sleep_until(operation.period.start).await;
    let work = if kind == BatchKind::Flat {
        items(process.clone(), index).boxed()
    } else {
        // The job takes the first key that its items leave unused.
        let job = Arrival {
            at: operation.period.start,
            operation: index,
            role: Role::Job,
            key: size,
            arguments: 0,
            work: Duration::ZERO,
            plan: Plan::Succeeds,
            patience: None,
        };
        call(process.clone(), job)
    };
    until(&process, Some(operation.period.end), work).await;
}

/// Makes the calls of a batch. A job runs to its end, whereas any other batch starts no calls after a shutdown.
pub(super) async fn items(process: Process, index: usize) {
    let service = process.host.service();
    let Load::Batch { width, .. } = service.operations[index].load else { return };
    let stops_at = service.processes[process.host.index].period.end;
    let items = traffic::items(service, index).into_iter();
    let items = items.take_while(|item| item.role == Role::Nested || process.host.now() <= stops_at);
    stream::iter(items).for_each_concurrent(width as usize, |item| call(process.clone(), item)).await;
}

async fn until(process: &Process, give_up_at: Option<Duration>, work: impl Future<Output = ()>) {
    let timeout = async {
        match give_up_at {
            Some(at) => process.host.sleep_until(at).await,
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        () = work => {}
        () = timeout => {}
        () = process.cancellation.cancelled() => {}
    }
}

/// The future is boxed, because a job's call contains those of its items.
fn call(process: Process, arrival: Arrival) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let operation = &process.host.service().operations[arrival.operation];
        let mut caller = Caller::begin(&process, arrival);
        let running = Running { process: process.clone(), arrival, index: caller.index };
        let policy = operation.policy().retention(retention_of(caller.index));
        let call = process.engine.operation(operation.name).policy(policy).key(&arrival.key);
        let call = call.fingerprint(&arrival.arguments);
        if operation.has(Setting::Detach) {
            let waiting = call.caller();
            let entry = Entry(running);
            let task = run(entry, call).map(Ok::<_, Error>);
            detached(&SITE, returns(), waiting, task).await.expect("the task ends only with its runtime");
        } else if let Some(interval) = operation.callers.polled_every {
            poll_every(interval, run(Entry(running), call)).await;
        } else {
            run(Entry(running), call).await;
        }
        caller.is_waiting = false;
    })
}

/// Polls `future` at fixed intervals, whenever it is woken.
async fn poll_every(interval: Duration, future: impl Future<Output = ()>) {
    let mut future = pin!(future);
    let mut poll_once = || Poll::Ready(future.as_mut().poll(&mut Context::from_waker(Waker::noop())));
    while poll_fn(|_| poll_once()).await.is_pending() {
        sleep(interval).await;
    }
}

async fn run(entry: Entry, call: idem_core::Call) {
    let running = &entry.0;
    let call = call.errors(ERRORS);
    let body = async |attempt| body::run(running, attempt).await.map(Outcome::from);
    let result = async {
        if running.operation().has(Setting::Recover) {
            let mut call = call.recover(async || Ok(body::recover(running).await?.map(Outcome::from))).at_once();
            if let Some(delay) = running.operation().recover_after() {
                call = call.after(delay);
            }
            call.run(body).await
        } else {
            call.run(body).await
        }
    };
    let result = AssertUnwindSafe(result).catch_unwind().await;
    running.update(|call| call.ending = result.map_or(Ending::Panicked, |result| ending(call, result)));
}

fn ending(call: &Call, result: Result<Outcome<Receipt>, Failure>) -> Ending {
    let has_failed_lookup = call.body.is_none() && call.lookup.as_ref().is_some_and(|lookup| lookup.finding.is_none());
    match result {
        Ok(receipt) => Ending::Returned {
            source: receipt.source,
            is_recorded: receipt.is_recorded(),
            is_durable: receipt.is_durable(),
        },
        // An error does not say whether it was recorded, but a replayed one must have been.
        Err(Failure::Final { source }) => {
            Ending::Returned { source, is_recorded: source != call.index, is_durable: false }
        }
        Err(Failure::Idem(error)) if !call.lacks_provider_key() && !has_failed_lookup => Ending::Refused(error),
        Err(_) => Ending::Failed,
    }
}

/// Records the end of a call when it is dropped, even if it is cancelled.
struct Entry(Running);

impl Drop for Entry {
    fn drop(&mut self) {
        let history = &mut self.0.process.host.enter().history;
        let call = &mut history.calls[self.0.index];
        call.ended = self.0.now();
        call.is_killed = history.exits[call.process].has_happened;
    }
}

/// Adds a call to the history, and records it if its caller stops waiting.
struct Caller<'a> {
    process: &'a Process,
    index: usize,
    is_waiting: bool,
}

impl<'a> Caller<'a> {
    fn begin(process: &'a Process, arrival: Arrival) -> Self {
        let Arrival { operation, role, key, arguments, .. } = arrival;
        let host = &process.host;
        let name = host.service().operations[operation].name;
        let identity = Identity::new(name, None, &Key::of(&key).expect("a valid key"));
        let history = &mut host.enter().history;
        let index = history.calls.len();
        history.key_mut(&identity).calls.push(index);
        history.calls.push(Call {
            index,
            identity,
            operation,
            process: host.index,
            role,
            arguments,
            began: host.now(),
            ended: host.now(),
            abandoned_at: None,
            lookup: None,
            body: None,
            ending: Ending::Dropped,
            is_killed: false,
        });
        Self { process, index, is_waiting: true }
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let host = &self.process.host;
        if self.is_waiting {
            host.enter().history.calls[self.index].abandoned_at = Some(host.now());
        }
    }
}
