//! Turns the outcome of a call into the response that its client gets.

use std::borrow::Cow;

use http::request::Parts;
use http::{Response, header};
use http_body::Frame;
use idem_core::ErrorKind;

use crate::admission::Refusal;
use crate::body::{Body, BoxError};
use crate::config::{Config, Render};
use crate::grpc::{self, Protocol};
use crate::problem::Problem;
use crate::recording::{Recorded, Unstored};
use crate::relay::Relay;
use crate::replay::replay;
use crate::response::KeptResponse;
use crate::webhook;

/// What the layer needs to know about a request in order to respond.
pub(crate) struct Client<'a> {
    grpc: Option<Protocol>,
    is_webhook: bool,
    render: Option<&'a Render>,
    /// The request head. `None` once the handler has consumed the request, unless `render` needs a copy.
    request: Option<Cow<'a, Parts>>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(config: &'a Config, parts: &'a Parts) -> Self {
        let request = Some(Cow::Borrowed(parts));
        Self {
            grpc: Protocol::from_headers(&parts.headers),
            is_webhook: config.is_webhook,
            render: config.render.as_deref(),
            request,
        }
    }

    /// Like `new`, but does not borrow `parts`, so that the request can be passed to the handler.
    pub(crate) fn new_owned(config: &'a Config, parts: &Parts) -> Self {
        let render = config.render.as_deref();
        Self {
            grpc: Protocol::from_headers(&parts.headers),
            is_webhook: config.is_webhook,
            render,
            request: render.map(|_| Cow::Owned(parts.clone())),
        }
    }

    pub(crate) fn refuse(&self, refusal: Refusal) -> Response<Body> {
        match refusal {
            Refusal::Problem(problem) => self.problem(&problem),
            Refusal::Response(response) if self.is_webhook => webhook::ask_for_redelivery(*response),
            Refusal::Response(response) => *response,
        }
    }

    fn problem(&self, problem: &Problem) -> Response<Body> {
        let for_webhook = if self.is_webhook { problem.for_webhook() } else { None };
        let problem = for_webhook.as_ref().unwrap_or(problem);
        let custom = self.render.zip(self.request.as_deref()).map(|(render, parts)| render(problem.clone(), parts));
        match (custom, self.grpc) {
            (Some(response), Some(_)) if response.headers().contains_key(grpc::STATUS) => response,
            (_, Some(protocol)) => protocol.response(problem),
            (Some(response), None) => problem.annotate(response),
            (None, None) => problem.response().map(Body::full),
        }
    }

    /// Returns the reply. If the response head was already sent through `relay`, sends the rest there too and returns
    /// `None`.
    pub(crate) fn deliver<E>(
        &self,
        config: &Config,
        outcome: Result<Recorded, Unstored<E>>,
        relay: Relay,
    ) -> Option<Result<Response<Body>, E>> {
        let recorded = match outcome {
            Ok(recorded) => recorded,
            Err(Unstored::Response(_, recorded)) => *recorded,
            Err(Unstored::Service(_, error)) => return Some(Err(error)),
            Err(Unstored::Blocked(reason)) => {
                return self.fail(ErrorKind::UnknownOutcome.into(), reason.into(), relay).map(Ok);
            }
            // The handler has finished, but its response was erased or could not be stored.
            Err(Unstored::Idem(error)) if config.is_webhook && error.kind() == ErrorKind::ResultNotKept => {
                Recorded::Replayed(KeptResponse::discarded())
            }
            Err(Unstored::Idem(error)) => {
                return self.fail(Problem::from_layer_error(error.clone()), error.into(), relay).map(Ok);
            }
        };
        let response = match recorded {
            // Reply with an empty 200 instead of a problem, because a webhook's sender retries until it gets a success,
            // and ignores the body.
            Recorded::Replayed(stored) if stored.is_discarded() && config.is_webhook => {
                replay(Response::new("").into(), self.request.as_deref(), config)
            }
            Recorded::Replayed(stored) if stored.is_discarded() => self.problem(&Problem::discarded()),
            Recorded::Replayed(stored) => replay(stored, self.request.as_deref(), config),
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
