//! The call that protects one request: claims its key, runs the handler and classifies the reply.

use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::{Pin, pin};

use futures_util::future::{BoxFuture, Either, FutureExt as _, TryFutureExt as _, maybe_done, select};
use http::{Request, Response, StatusCode};
use idem_core::macros::{Withdrawn, returns};
use idem_core::{Attempt, Codec, Error, Errors, Keepable as _};
use tokio::sync::oneshot;

use crate::body::Body;
use crate::config::Config;
use crate::context::{is_missing_local, on_engine};
use crate::nesting::joined::Interruption;
use crate::nesting::{Hold, Inbox};
use crate::recording::{Recorded, record};
use crate::relay::Relay;
use crate::response::KeptResponse;
use crate::target::Target;
use crate::timeout;
use crate::verdict::Verdict;

pub(crate) type Reply<E> = Result<Response<Body>, E>;
/// The inner service, boxed so that a request's path is compiled once per error type.
pub(crate) type Handler<E> = Box<dyn FnOnce(Request<Body>) -> BoxFuture<'static, Reply<E>> + Send>;

/// The end of a call that stores nothing.
pub(crate) enum Unstored<E> {
    Response(Verdict, Box<Recorded>),
    /// An error of the inner service, which may have had its side effect.
    Service(Verdict, E),
    /// The handler outlived its caller, and panicked for lack of a task-local.
    MissingLocal,
    Idem(Error),
}

impl<E> From<Error> for Unstored<E> {
    fn from(error: Error) -> Self {
        Self::Idem(error)
    }
}

impl<E> Unstored<E> {
    const ERRORS: Errors<Self> =
        Errors::new().reject(|end| matches!(end, Self::Response(Verdict::Reject, _))).unknown(|end| {
            matches!(end, Self::Response(Verdict::Unknown, _) | Self::Service(Verdict::Unknown, _) | Self::MissingLocal)
        });
}

/// Calls the handler, with the current attempt in the request's extensions.
pub(crate) async fn handle<E>(config: &Config, handler: Handler<E>, mut request: Request<Body>) -> Reply<E> {
    if let Some(attempt) = Attempt::try_current() {
        request.extensions_mut().insert(attempt);
    }
    on_engine(config.handler_engine(), handler(request)).await
}

/// Claims the key, runs the handler and stores its response. An inner layer can have the claim withdrawn or replaced on the way.
pub(crate) async fn run<E: 'static>(
    target: &Target,
    hold: &Hold,
    Inbox { mut withdrawals, mut interruptions }: Inbox,
    handler: Handler<E>,
    request: Request<Body>,
    (relay, early): (&mut Relay, oneshot::Sender<Reply<E>>),
) -> Result<Recorded, Unstored<E>> {
    let mut returns = returns();
    returns.errors = Unstored::ERRORS;
    let mut handling = pin!(maybe_done(handle(&hold.owner, handler, request)));
    let mut waiting: Option<oneshot::Sender<Attempt>> = None;
    let mut previous: Option<Withdrawn> = None;
    let mut early = Some(early);
    let withdrawn = loop {
        let (crash, crashed) = oneshot::channel();
        let attempt = pin!(async {
            if let Some(inner) = waiting.take() {
                let _ = inner.send(Attempt::current());
            }
            if let Either::Right((inner, _)) = select(handling.as_mut(), pin!(withdrawals.recv())).await {
                waiting = inner;
            }
            if hold.is_delegated() {
                return None;
            }
            let mut reply = handling.as_mut().take_output()?;
            withdrawals.close();
            match interruptions.try_recv() {
                Ok(Interruption::Dropped(rest)) => {
                    let _ = early.take()?.send(reply);
                    match guarded(pin!(on_engine(hold.owner.handler_engine(), rest)), || true).await {
                        Ok(Ok(response)) => reply = Ok(response),
                        Ok(Err(is_timeout)) => {
                            let nothing = Recorded::unread(Response::default()).into();
                            return Some(Err(Unstored::Response(of_failure(&hold.options(), is_timeout), nothing)));
                        }
                        Err(end) => return Some(Err(end)),
                    }
                }
                Ok(Interruption::Crashed) => {
                    let _ = crash.send(reply);
                    return pending().await;
                }
                Err(_) => {}
            }
            Some(judge(hold, target, reply, relay).await)
        });
        let attempt = pin!(guarded(attempt, || hold.has_moved()).unwrap_or_else(|end| Some(Err(end))));
        let running = target.call(hold.options().policy()).run_or_withdraw(&returns, attempt, previous.take());
        let ended = tokio::select! {
            biased;
            ended = running => ended,
            // Dropping the call leaves its lease to expire.
            Ok(reply) = crashed => return unjudged(reply),
        };
        match ended {
            Ok(ended) => return ended,
            Err(withdrawn) if hold.is_delegated() => break withdrawn,
            Err(withdrawn) => previous = Some(withdrawn),
        }
    };
    drop((waiting, withdrawals));
    withdrawn.finish(handling.as_mut()).await;
    unjudged(handling.take_output().expect("the handler has finished"))
}

/// Catches the panic of a handler that `has_moved` away from its task-locals. The layer has caused that panic, so it must not count
/// as a crash, after which a retry would repeat the side effect.
async fn guarded<F: Future, E>(
    handler: Pin<&mut F>,
    has_moved: impl FnOnce() -> bool,
) -> Result<F::Output, Unstored<E>> {
    AssertUnwindSafe(handler).catch_unwind().await.map_err(|panic| {
        if !(has_moved() && is_missing_local(&*panic)) {
            resume_unwind(panic);
        }
        tracing::error!("a handler that outlived its client lacks a task-local; name it with the layer's `task_local`");
        Unstored::MissingLocal
    })
}

/// Passes on a reply that no record depends on.
fn unjudged<E>(reply: Reply<E>) -> Result<Recorded, Unstored<E>> {
    reply.map(Recorded::unread).map_err(|error| Unstored::Service(Verdict::Release, error))
}

/// Returns the verdict for an error of the inner service.
fn of_failure(config: &Config, is_timeout: bool) -> Verdict {
    if is_timeout && config.blocks_timeouts() { Verdict::Unknown } else { Verdict::Release }
}

/// Decides whether the handler's reply is stored, and reads it if so.
async fn judge<E: 'static>(
    hold: &Hold,
    target: &Target,
    reply: Reply<E>,
    relay: &mut Relay,
) -> Result<Recorded, Unstored<E>> {
    let config = &hold.options();
    let response = reply.map_err(|error| Unstored::Service(of_failure(config, timeout::is_error(&error)), error))?;
    if !Attempt::current().is_protected() {
        return Ok(Recorded::unread(response));
    }
    // An error that follows a broken upload says nothing about the request, so it must not be what the retry gets.
    let is_retried =
        |status: StatusCode| target.has_broken_upload() && (status.is_client_error() || status.is_server_error());
    let classify = |status| if is_retried(status) { Verdict::Release } else { config.verdict(status) };
    match record(config, response, classify, relay).await {
        (Verdict::Keep, Recorded::Fresh { unsent, .. }) if hold.discards() => {
            Ok(Recorded::Fresh { unsent, kept: KeptResponse::discarded().encode(Codec::Bytes, usize::MAX) })
        }
        (Verdict::Keep, recorded) => Ok(recorded),
        (verdict, recorded) => Err(Unstored::Response(verdict, recorded.into())),
    }
}
