//! The call that protects one request: claims its key, runs the handler and stores the response.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use http::{Request, Response, StatusCode};
use idem_core::macros::{Claimed, ErrorWatch, HandlerEngine, Returns, returns};
use idem_core::record::Kept;
use idem_core::{Attempt, Codec, Errors};
use tokio::task;

use crate::body::Body;
use crate::client::Client;
use crate::config::Config;
use crate::context::on_engine;
use crate::nesting::{Inner, Protection};
use crate::prepare::Prepared;
use crate::recording::{Recorded, Unstored, record};
use crate::relay::Relay;
use crate::response::KeptResponse;
use crate::upload::FailureFlag;
use crate::verdict::Verdict;
use crate::{timeout, webhook};

pub(crate) type Reply<E> = Result<Response<Body>, E>;
/// The inner service, boxed so that the code that serves a request is compiled once per error type.
pub(crate) type Handler<E> = Box<dyn FnOnce(Request<Body>) -> BoxFuture<'static, Reply<E>> + Send>;

fn outcome_rules<E>() -> Returns<Result<Recorded, Unstored<E>>, Unstored<E>> {
    let mut returns = returns();
    returns.errors = Errors::new()
        .reject(|unstored: &Unstored<E>| unstored.verdict() == Verdict::Reject)
        .unknown(|unstored| unstored.verdict() == Verdict::Unknown);
    returns.is_exhaustive = true;
    returns
}

/// Claims the key, and then replays or executes the request. Returns `None` if the response has gone through the relay.
#[expect(clippy::manual_async_fn, reason = "an async function would hold its arguments twice")]
pub(crate) fn run<E: Send + 'static>(
    prepared: Prepared,
    inner: Option<Box<Inner>>,
    handler: Handler<E>,
) -> impl Future<Output = Option<Reply<E>>> {
    async move {
        // Box the larger future, so that only a request that runs the handler allocates it.
        let executing = match prepared.address.call(&prepared.request).claim(&outcome_rules()).await {
            Ok(claimed) => Box::pin(execute(claimed, prepared, inner, handler)),
            Err(outcome) => {
                let config = &prepared.request.config;
                let parts = &prepared.request.parts;
                return Client::new(config, parts).deliver(config, outcome, Relay::default());
            }
        };
        executing.await
    }
}

/// Runs the handler under the claim, and stores its response.
fn execute<E: Send + 'static>(
    claimed: Claimed,
    Prepared { address, request, streamed, task, engine }: Prepared,
    inner: Option<Box<Inner>>,
    handler: Handler<E>,
) -> impl Future<Output = Option<Reply<E>>> {
    let (config, mut request, upload_failure) = Arc::unwrap_or_clone(request).into_request(streamed);
    let protection = Protection::new(config, claimed.attempt(), address, inner, task);
    request.extensions_mut().insert(Arc::clone(&protection));
    async move {
        let config = &*protection.config;
        let mut relay = Relay::default();
        let (parts, body) = request.into_parts();
        let client = Client::new_owned(config, &parts);
        let idem_errors = ErrorWatch::new(config.policy.get_at_most_once());
        let outcome = {
            let handling = pin!(async {
                let reply = handle(config, engine, handler, Request::from_parts(parts, body)).await;
                classify_and_record(&protection, &idem_errors, upload_failure, reply, &mut relay).await
            });
            let handling = pin!(idem_errors.scope(handling));
            let attempt = pin!(protection.run(handling));
            claimed.run(&outcome_rules(), pin!(catch_detached_panic(attempt, task)), &protection.withdrawal).await
        };
        client.deliver(config, outcome, relay)
    }
}

/// Records a panic as an unknown outcome if the request has moved from `task` to a background task. The move loses
/// task-locals, which may be what caused the panic. Treating it as an ordinary crash would let a retry repeat the side
/// effect.
fn catch_detached_panic<T, E>(
    attempt: Pin<&mut impl Future<Output = Result<T, Unstored<E>>>>,
    task: Option<task::Id>,
) -> impl Future<Output = Result<T, Unstored<E>>> {
    AssertUnwindSafe(attempt).catch_unwind().unwrap_or_else(move |panic| {
        if task::try_id() == task {
            resume_unwind(panic);
        }
        tracing::error!(
            "a handler panicked after it had moved to a background task; if it lacks a task-local, name that with the layer's \
             `task_local`, or put the middleware that sets it inside the layer"
        );
        Err(Unstored::Blocked("the handler panicked"))
    })
}

/// Calls the handler, with the current attempt in the request's extensions.
pub(crate) fn handle<E>(
    config: &Config,
    engine: Option<HandlerEngine>,
    handler: Handler<E>,
    mut request: Request<Body>,
) -> impl Future<Output = Reply<E>> {
    if let Some(attempt) = Attempt::try_current() {
        request.extensions_mut().insert(attempt);
    }
    let is_webhook = config.is_webhook;
    let handling = on_engine(engine, handler(request));
    handling.map_ok(move |response| if is_webhook { webhook::ask_for_redelivery(response) } else { response })
}

/// Decides whether the handler's reply is stored, and reads it if so.
async fn classify_and_record<E: 'static>(
    protection: &Protection,
    idem_errors: &ErrorWatch,
    upload_failure: Option<FailureFlag>,
    reply: Reply<E>,
    relay: &mut Relay,
) -> Result<Recorded, Unstored<E>> {
    let config = &protection.config;
    let response = reply.map_err(|error| {
        let is_unknown = timeout::is_error(&error) && config.blocks_timeouts();
        Unstored::Service(if is_unknown { Verdict::Unknown } else { config.ambiguous_failure_verdict() }, error)
    })?;
    if !protection.stores_response() {
        return Ok(Recorded::unread(response));
    }
    // An error response that follows a broken upload says nothing about the request, so it must not be replayed to the
    // retry.
    let follows_broken_upload = |status: StatusCode| {
        upload_failure.as_ref().is_some_and(FailureFlag::is_set)
            && (status.is_client_error() || status.is_server_error())
    };
    let classify = |status| {
        let verdict = if follows_broken_upload(status) {
            config.block_if_server_error(Verdict::Release, status)
        } else {
            config.verdict(status)
        };
        // The response may be the handler's own rendering of an idem error, which says nothing about its side effect.
        if verdict != Verdict::Keep && idem_errors.has_error() { Verdict::Unknown } else { verdict }
    };
    match record(config, protection.stores_event_streams(), response, classify, relay).await {
        (Verdict::Keep, Recorded::Fresh { unsent, .. }) if protection.discards_response() => {
            Ok(Recorded::Fresh { unsent, kept: Kept::encode(&KeptResponse::discarded(), Codec::Bytes) })
        }
        (Verdict::Keep, recorded) => Ok(recorded),
        (verdict, recorded) => Err(Unstored::Response(verdict, recorded.into())),
    }
}
