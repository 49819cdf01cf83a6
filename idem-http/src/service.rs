//! The path of one request through the layer: [`Idempotency`].

use std::future::pending;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, TryFutureExt as _, maybe_done, select};
use http::request::Parts;
use http::{Request, Response, header};
use http_body::{Body as HttpBody, Frame};
use idem_core::macros::{Withdrawn, carried, returns};
use idem_core::{Attempt, Error, ErrorKind, Errors, with_engine};
use tokio::sync::oneshot;
use tower_service::Service;

use crate::admission::{self, Admission};
use crate::body::{Body, BoxError};
use crate::config::{Config, Render};
use crate::detach::Detachable;
use crate::grpc::{self, Protocol};
use crate::nesting::joined::{Interruption, Joined};
use crate::nesting::{Hold, Inbox, Protection};
use crate::problem::Problem;
use crate::recording::{Recorded, record};
use crate::relay::Relay;
use crate::replay::{Accepted, replay};
use crate::target::Target;
use crate::verdict::Verdict;

/// A service wrapped by an [`IdempotencyLayer`](crate::IdempotencyLayer).
#[derive(Debug, Clone)]
pub struct Idempotency<S> {
    pub(crate) inner: S,
    pub(crate) config: Arc<Config>,
}

type Reply<E> = Result<Response<Body>, E>;
/// The inner service, boxed so that the rest of this module is compiled once per error type.
type Handler<E> = Box<dyn FnMut(Request<Body>) -> BoxFuture<'static, Reply<E>> + Send>;

/// The end of a call that stores nothing.
enum Unstored<E> {
    Response(Verdict, Box<Recorded>),
    /// An error of the inner service, which may have had its side effect.
    Service(E),
    Idem(Error),
}

impl<E> From<Error> for Unstored<E> {
    fn from(error: Error) -> Self {
        Self::Idem(error)
    }
}

impl<E> Unstored<E> {
    const ERRORS: Errors<Self> = Errors::new()
        .reject(|end| matches!(end, Self::Response(Verdict::Reject, _)))
        .unknown(|end| matches!(end, Self::Response(Verdict::Unknown, _)));
}

impl<S, B, R> Service<Request<B>> for Idempotency<S>
where
    S: Service<Request<Body>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
    R: HttpBody<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Reply<S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let call = |inner: &mut S, request| -> Self::Future {
            Box::pin(inner.call(request).map_ok(|response| response.map(Body::new)))
        };
        let request = request.map(Body::new);
        let needs_key = self.config.is_required || request.headers().contains_key(&self.config.header);
        let is_protected = request.extensions().get::<Arc<Protection>>().is_some();
        if !self.config.methods.contains(request.method()) || (is_protected && !needs_key) {
            return call(&mut self.inner, request);
        }
        // Take the service that was polled, because its clone may not be ready.
        let clone = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, clone);
        let (config, handler) = (Arc::clone(&self.config), Box::new(move |request| call(&mut inner, request)));
        if needs_key {
            Box::pin(with_key(config, handler, request))
        } else {
            Box::pin(without_key(config, handler, request))
        }
    }
}

/// Calls the handler, with the current attempt in the request's extensions.
async fn handle<E>(config: &Config, mut handler: Handler<E>, mut request: Request<Body>) -> Reply<E> {
    if let Some(attempt) = Attempt::try_current() {
        request.extensions_mut().insert(attempt);
    }
    on_engine(config, handler(request)).await
}

async fn on_engine<F: Future>(config: &Config, handler: F) -> F::Output {
    if config.keeps_engine { handler.await } else { with_engine(config.engine.clone(), handler).await }
}

/// Runs the handler in place. The engine only counts the request and provides an unprotected [`Attempt`].
async fn without_key<E>(config: Arc<Config>, handler: Handler<E>, request: Request<Body>) -> Reply<E> {
    let (parts, body) = request.into_parts();
    let call = admission::operation(&config, &parts).policy(config.policy().run_without_key()).key(&None::<String>);
    let mut handling = pin!(handle(&config, handler, Request::from_parts(parts, body)));
    let mut reply = None;
    {
        let counted = pin!(async {
            reply = Some(handling.as_mut().await);
            Ok::<_, Error>(())
        });
        let _ = call.run_pinned(&returns(), counted).await;
    }
    match reply {
        Some(reply) => reply,
        // The engine is shut down or misconfigured, which doesn't concern this request.
        None => handling.await,
    }
}

async fn with_key<E: Send + 'static>(config: Arc<Config>, mut handler: Handler<E>, request: Request<Body>) -> Reply<E> {
    let (mut parts, body) = request.into_parts();
    let client = Client::new(&config, &parts);
    let (target, inbox, protection, body) = match admission::admit(config, &parts, body).await {
        Ok(Admission::Protect(target, inbox, protection, body)) => (target, inbox, protection, body),
        Ok(Admission::Forward(attempt, protection, body)) => {
            let hold = Arc::clone(&protection.hold);
            if hold.is_interrupted() {
                return Ok(client.problem(&ErrorKind::InFlight.into()));
            }
            if hold.has_skipped_crash(&attempt) {
                let mut response = client.problem(&ErrorKind::UnknownOutcome.into());
                response.extensions_mut().insert(Verdict::Unknown);
                return Ok(response);
            }
            parts.extensions.insert(attempt);
            parts.extensions.insert(protection);
            return Joined::new(hold, handler(Request::from_parts(parts, body))).await;
        }
        Ok(Admission::Deny(response)) => return Ok(response),
        Err(problem) => return Ok(client.problem(&problem)),
    };
    parts.extensions.insert(Arc::clone(&protection));
    let (request, cancels) = (Request::from_parts(parts, body), protection.config.cancels);
    let (mut relay, head) = Relay::new();
    let (early, early_reply) = oneshot::channel();
    let running = Box::pin(async move {
        let ended = run(&target, &protection.hold, inbox, handler, request, (&mut relay, early)).await;
        client.deliver(&protection.config, ended, relay)
    });
    let mut running = Detachable::new(Box::pin(carried(running)), cancels);
    let mut unfinished = pin!(async {
        tokio::select! {
            biased;
            Ok(reply) = early_reply => reply,
            head = head => Ok(head.expect("a call without a reply has opened the relay")),
        }
    });
    let reply = match select(&mut running, unfinished.as_mut()).await {
        Either::Left((Some(reply), _)) => return reply,
        Either::Left((None, _)) => unfinished.await,
        Either::Right((reply, _)) => reply,
    };
    // The recording must not depend on the client reading a streaming response, or waiting for an interrupted handler.
    running.detach();
    reply
}

/// Claims the key, runs the handler and stores its response. An inner layer can have the claim withdrawn or replaced on the way.
async fn run<E>(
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
                    let Some(response) = on_engine(&hold.owner, rest).await else {
                        return Some(Err(Unstored::Response(
                            Verdict::Release,
                            Recorded::unread(Response::default()).into(),
                        )));
                    };
                    reply = Ok(response);
                }
                Ok(Interruption::Crashed) => {
                    let _ = crash.send(reply);
                    return pending().await;
                }
                Err(_) => {}
            }
            Some(judge(&hold.options(), reply, relay).await)
        });
        let running = target.call(hold.options().policy()).run_or_withdraw(&returns, attempt, previous.take());
        let ended = tokio::select! {
            biased;
            ended = running => ended,
            // Dropping the call leaves its lease to expire.
            Ok(reply) = crashed => return reply.map(Recorded::unread).map_err(Unstored::Service),
        };
        match ended {
            Ok(ended) => return ended,
            Err(withdrawn) if hold.is_delegated() => break withdrawn,
            Err(withdrawn) => previous = Some(withdrawn),
        }
    };
    drop((waiting, withdrawals));
    withdrawn.finish(handling.as_mut()).await;
    handling.take_output().expect("the handler has finished").map(Recorded::unread).map_err(Unstored::Service)
}

/// Decides whether the handler's reply is stored, and reads it if so.
async fn judge<E>(config: &Config, reply: Reply<E>, relay: &mut Relay) -> Result<Recorded, Unstored<E>> {
    let response = reply.map_err(Unstored::Service)?;
    if !Attempt::current().is_protected() {
        return Ok(Recorded::unread(response));
    }
    let (verdict, recorded) = record(config, response, relay).await;
    if verdict == Verdict::Keep { Ok(recorded) } else { Err(Unstored::Response(verdict, recorded.into())) }
}

/// What the layer needs in order to respond once the handler has consumed the request.
struct Client {
    grpc: Option<Protocol>,
    accepted: Accepted,
    render: Option<(Arc<Render>, Box<Parts>)>,
}

impl Client {
    fn new(config: &Config, parts: &Parts) -> Self {
        let outer = || parts.extensions.get::<Arc<Protection>>()?.config.render.clone();
        let render = config.render.clone().or_else(outer).map(|render| (render, parts.clone().into()));
        Self { grpc: Protocol::of(&parts.headers), accepted: Accepted::of(&parts.headers), render }
    }

    fn problem(&self, problem: &Problem) -> Response<Body> {
        let custom = self.render.as_ref().map(|(render, parts)| render(problem.clone(), parts));
        match (custom, self.grpc) {
            (Some(response), Some(_)) if response.headers().contains_key(grpc::STATUS) => response,
            (_, Some(protocol)) => protocol.response(problem),
            (Some(response), None) => problem.annotate(response),
            (None, None) => problem.response().map(Body::full),
        }
    }

    /// Returns the reply, or sends what is left of it through `relay` if the head has gone that way.
    fn deliver<E>(&self, config: &Config, ended: Result<Recorded, Unstored<E>>, relay: Relay) -> Option<Reply<E>> {
        let recorded = match ended {
            Ok(recorded) => recorded,
            Err(Unstored::Response(_, recorded)) => *recorded,
            Err(Unstored::Service(error)) => return Some(Err(error)),
            Err(Unstored::Idem(error)) => return self.fail(Problem::from(&error), error.into(), relay).map(Ok),
        };
        let response = match recorded {
            Recorded::Replayed(stored) => replay(stored, self.accepted, |name| config.omits(name)),
            Recorded::Fresh { unsent: Ok(response), .. } => response,
            Recorded::Fresh { unsent: Err(error), .. } => {
                tracing::warn!("a response body ended early and was not stored");
                return self.fail(ErrorKind::ResultNotKept.into(), error, relay).map(Ok);
            }
        };
        if relay.is_open() {
            relay.finish(response.into_body());
            return None;
        }
        Some(Ok(response))
    }

    fn fail(&self, problem: Problem, cause: BoxError, relay: Relay) -> Option<Response<Body>> {
        if !relay.is_open() {
            return Some(self.problem(&problem.caused_by(cause)));
        }
        let last = if self.grpc == Some(Protocol::Native) {
            let mut trailers = self.problem(&problem.caused_by(cause)).into_parts().0.headers;
            trailers.remove(header::CONTENT_TYPE);
            Ok(Frame::trailers(trailers))
        } else {
            Err(cause)
        };
        relay.finish(Body::chunked(Some(last)));
        None
    }
}
