//! Decides whether a request is protected, and under which key: [`Admission`].

use std::fmt;

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use http_body::Body as HttpBody;

use crate::body::{Body, BoxError};
use crate::config::Config;
use crate::key::parse_key;
use crate::nesting::Protection;
use crate::problem::Problem;
use crate::webhook;

const SHORTEST_SHARED_KEY: usize = 16;

/// What the layer does with a request, as decided by [`IdempotencyLayer::admit`](crate::IdempotencyLayer::admit).
#[must_use]
pub struct Admission(Option<Result<String, Refusal>>);

/// Why a request doesn't reach the handler.
pub(crate) enum Refusal {
    Problem(Box<Problem>),
    /// A response from one of the user's functions.
    Response(Box<Response<Body>>),
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem.into())
    }
}

impl Admission {
    /// Protects the request under `key`, which is text or a header value of any length and format.
    ///
    /// Bytes that are not UTF-8 are read as ISO 8859-1. A blank key fails with 400.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        let key = key.as_ref();
        let text = str::from_utf8(key).map_or_else(|_| key.iter().copied().map(char::from).collect(), str::to_owned);
        Self(Some(Ok(text)))
    }

    /// Runs the handler without this layer's protection, like a request without a key.
    pub fn pass() -> Self {
        Self(None)
    }

    /// Sends `response` instead of running the handler. Nothing is stored.
    pub fn refuse<B>(response: Response<B>) -> Self
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(Some(Err(Refusal::Response(response.map(Body::new).into()))))
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Some(Ok(_)) => "Admission::key(..)",
            Some(Err(_)) => "Admission::refuse(..)",
            None => "Admission::pass()",
        })
    }
}

/// The path that a request takes through the layer.
pub(crate) enum Path {
    /// Its method is not protected, or an enclosing layer has it.
    Untouched,
    /// `None` if it runs without a key.
    Admitted(Option<Result<String, Refusal>>),
}

pub(crate) fn decide(config: &Config, parts: &Parts) -> Path {
    let (is_listed, outer) = (config.methods.contains(&parts.method), Protection::of(parts));
    let key = if is_listed { read_key(config, parts, outer).map_err(Refusal::from).transpose() } else { None };
    let Admission(key) = match &config.admit {
        Some(admit) => admit(parts, Admission(key)),
        None => Admission(key),
    };
    match key {
        Some(Ok(key)) if config.is_webhook => Path::Admitted(Some(Ok(webhook::delivery(config, parts, key)))),
        None if !is_listed || outer.is_some() => {
            if let Some(outer) = outer {
                outer.hold.pass_through(config);
            }
            Path::Untouched
        }
        key => Path::Admitted(key),
    }
}

fn read_key(config: &Config, parts: &Parts, outer: Option<&Protection>) -> Result<Option<String>, Problem> {
    let may_be_short = config.is_webhook || config.scope.is_some() || outer.is_some_and(Protection::is_scoped);
    let mut headers = config.headers().iter().filter_map(|name| parse_key(parts.headers.get_all(name)).transpose());
    let (key, other) = (headers.next().transpose()?, headers.next().transpose()?);
    let detail = match key {
        // A signature covers only one of them.
        _ if other.is_some() && other != key => "The request must have only one message ID.",
        None if config.is_webhook => "This endpoint requires a header with the ID of the webhook message.",
        None if config.is_required => {
            "This endpoint requires an idempotency key, such as a UUID. Send the same key with every retry."
        }
        Some(key) if !may_be_short && key.len() < SHORTEST_SHARED_KEY => "The key must have at least 16 characters.",
        Some(key) if !config.key_checks.iter().all(|accepts| accepts(&key)) => {
            "The key does not have the format that this service requires."
        }
        key => return Ok(key),
    };
    Err(Problem::invalid_key(detail))
}
