//! The path of one request through the layer: [`Idempotency`].

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, TryFutureExt as _, select};
use http::{Request, Response};
use http_body::Body as HttpBody;
use idem_core::macros::{carried, returns};
use idem_core::{Error, ErrorKind};
use tokio::sync::oneshot;
use tower_service::Service;

use crate::admission::Refusal;
use crate::body::{Body, BoxError};
use crate::client::Client;
use crate::config::Config;
use crate::context::with_locals;
use crate::decision::{Path, decide};
use crate::detach::Detachable;
use crate::nesting::joined::Joined;
use crate::prepare::{self, Prepared, prepare};
use crate::relay::Relay;
use crate::run::{Handler, Reply, handle, run};
use crate::verdict::Verdict;

/// A service wrapped by an [`IdempotencyLayer`](crate::IdempotencyLayer).
#[derive(Debug, Clone)]
pub struct Idempotency<S> {
    pub(crate) inner: S,
    pub(crate) config: Arc<Config>,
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
        let (parts, body) = request.into_parts();
        let path = decide(&self.config, &parts);
        let request = Request::from_parts(parts, Body::new(body));
        let Path::Admitted(key) = path else { return call(&mut self.inner, request) };
        // Take the service that was polled, because its clone may not be ready.
        let clone = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, clone);
        serve(Arc::clone(&self.config), key, Box::new(move |request| call(&mut inner, request)), request)
    }
}

/// Serves an admitted request, for any framework.
pub(crate) fn serve<E: Send + 'static>(
    config: Arc<Config>,
    key: Option<Result<String, Refusal>>,
    handler: Handler<E>,
    request: Request<Body>,
) -> BoxFuture<'static, Reply<E>> {
    match key {
        Some(key) => Box::pin(with_key(config, key, handler, request)),
        None => Box::pin(without_key(config, handler, request)),
    }
}

/// Runs the handler in place. The engine only counts the request and provides an unprotected [`Attempt`].
async fn without_key<E>(config: Arc<Config>, handler: Handler<E>, request: Request<Body>) -> Reply<E> {
    let (parts, body) = request.into_parts();
    let call = prepare::operation(&config, &parts).policy(config.policy().run_without_key()).key(&None::<String>);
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

async fn with_key<E: Send + 'static>(
    config: Arc<Config>,
    key: Result<String, Refusal>,
    handler: Handler<E>,
    request: Request<Body>,
) -> Reply<E> {
    let (mut parts, body) = request.into_parts();
    let client = Client::new(&config, &parts);
    let (target, inbox, protection, body) = match prepare(&config, key, &parts, body).await {
        Ok(Prepared::Protect(target, inbox, protection, body)) => (target, inbox, protection, body),
        Ok(Prepared::Forward(attempt, protection, body)) => {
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
            return Joined::new(hold, with_locals(&config.locals, handler(Request::from_parts(parts, body)))).await;
        }
        Err(Refusal::Response(response)) => return Ok(*response),
        Err(Refusal::Problem(problem)) => return Ok(client.problem(&problem)),
    };
    parts.extensions.insert(Arc::clone(&protection));
    let (request, config) = (Request::from_parts(parts, body), Arc::clone(&protection.config));
    let (mut relay, head) = Relay::new();
    let (early, early_reply) = oneshot::channel();
    let running = Box::pin(async move {
        let ended = run(&target, &protection.hold, inbox, handler, request, (&mut relay, early)).await;
        client.deliver(&protection.config, ended, relay)
    });
    let mut running = Detachable::new(with_locals(&config.locals, Box::pin(carried(running))), &config);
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
