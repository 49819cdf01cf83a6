//! The other services, to which the stubs of the recipes send their requests.
//!
//! A request succeeds at once, unless the test has given its stub a handler. The state is thread-local, so each test
//! has its own.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

pub struct Request {
    /// Counts the requests of one stub, starting at 1.
    pub number: u64,
    pub arguments: String,
}

type Handler = Rc<dyn Fn(Request) -> BoxFuture<'static, Result<()>>>;

#[derive(Default)]
struct Service {
    handler: Option<Handler>,
    requests: u64,
    successes: u64,
    /// The arguments of the requests that have succeeded since the last [`take`].
    done: Vec<String>,
}

thread_local! {
    static SERVICES: RefCell<HashMap<&'static str, Service>> = RefCell::default();
}

fn with<T>(stub: &'static str, action: impl FnOnce(&mut Service) -> T) -> T {
    SERVICES.with_borrow_mut(|services| action(services.entry(stub).or_default()))
}

/// Takes the place of the example's function. Returns how many requests of `stub` have succeeded, including this one.
pub async fn request(stub: &'static str, arguments: String) -> Result<u64> {
    let number = with(stub, |service| {
        service.requests += 1;
        service.requests
    });
    let request = Request { number, arguments: arguments.clone() };
    let handling = with(stub, |service| service.handler.clone()).map(|handler| handler(request));
    if let Some(handling) = handling {
        handling.await?;
    }
    Ok(with(stub, |service| {
        service.done.push(arguments);
        service.successes += 1;
        service.successes
    }))
}

/// Lets `handler` delay or fail the requests of `stub`.
pub fn on<F>(stub: &'static str, handler: impl Fn(Request) -> F + 'static)
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    with(stub, |service| service.handler = Some(Rc::new(move |request| handler(request).boxed())));
}

/// Makes each request of `stub` succeed after `time`.
pub fn takes(stub: &'static str, time: Duration) {
    on(stub, move |_| tokio::time::sleep(time).map(Ok));
}

/// Returns how many requests `stub` has sent, including those that failed.
pub fn requests(stub: &'static str) -> u64 {
    with(stub, |service| service.requests)
}

/// Returns the arguments of the requests of `stub` that have succeeded since the last call of this function.
pub fn take(stub: &'static str) -> Vec<String> {
    with(stub, |service| std::mem::take(&mut service.done))
}

/// Returns what [`take`] would return, and keeps it.
pub fn peek(stub: &'static str) -> Vec<String> {
    with(stub, |service| service.done.clone())
}
