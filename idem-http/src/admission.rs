//! Everything before the claim: checks the key, finds the scope, and fingerprints the request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::request::Parts;
use http::{HeaderValue, Response};
use http_body::Body as _;
use idem_core::{Call, Error, ErrorKind, Key, Operation};

use crate::body::{self, Body};
use crate::config::Config;
use crate::fingerprint::{Comparison, former};
use crate::key::parse_key;
use crate::problem::Problem;
use crate::request;

const SHORTEST_SHARED_KEY: usize = 16;

/// A layer's hold on a request. Layers further in find it in the request's extensions.
pub(crate) struct Protection {
    pub(crate) config: Arc<Config>,
    /// The scopes of the enclosing layers, then that of this one. A shared layer has an empty scope.
    scopes: Vec<String>,
    is_delegated: AtomicBool,
}

impl Protection {
    /// Whether an inner layer has taken over. This one must not store the response then, because a replay would bypass that layer.
    pub(crate) fn is_delegated(&self) -> bool {
        self.is_delegated.load(Relaxed)
    }
}

pub(crate) enum Admission {
    Protect(Box<Call>, Arc<Protection>, Body),
    /// An enclosing layer already does everything that this one would.
    Forward(Body),
    /// The scope function rejected the request with this response.
    Deny(Response<Body>),
}

pub(crate) fn operation(config: &Config, parts: &Parts) -> Operation {
    let name = config.name.clone().unwrap_or_else(|| request::operation(parts));
    config.engine.operation(name).policy(config.policy())
}

/// Admits a request that has a key or requires one.
pub(crate) async fn admit(config: Arc<Config>, parts: &Parts, body: Body) -> Result<Admission, Problem> {
    let outer = parts.extensions.get::<Arc<Protection>>();
    let admission = prepare(&config, outer.map(Arc::as_ref), parts, body).await;
    if let Some(outer) = outer
        && !matches!(admission, Ok(Admission::Forward(_)))
    {
        outer.is_delegated.store(true, Relaxed);
    }
    if admission.as_ref().is_err_and(|problem| problem.code() == ErrorKind::InvalidKey.as_str()) {
        // The engine fails a blank key under every policy, which counts the request as `invalid_key`.
        let _ = operation(&config, parts).key("").run(async |_| Ok::<_, Error>(())).await;
    }
    admission
}

async fn prepare(
    own: &Arc<Config>,
    outer: Option<&Protection>,
    parts: &Parts,
    body: Body,
) -> Result<Admission, Problem> {
    let config = match outer {
        None => Arc::clone(own),
        Some(outer) => Arc::new(own.inside(&outer.config).map_err(|option| {
            tracing::error!(
                option,
                "this option has no effect inside another idempotency layer: set it on the outer one"
            );
            ErrorKind::Config
        })?),
    };
    let call = operation(&config, parts).key(&key(&config, parts)?);
    let (mut call, scope) = match &config.scope {
        None => (call, None),
        Some(scope) => match scope(parts, call).await {
            Ok((_, None)) => {
                tracing::warn!("a request with an idempotency key has no scope: authenticate it outside the layer");
                return Err(Problem::no_scope());
            }
            Ok(scoped) => scoped,
            Err(response) => return Ok(Admission::Deny(response)),
        },
    };
    if body.size_hint().lower() > config.max_request as u64 {
        return Err(Problem::too_large());
    }
    let body = body::read(body, config.max_request).await.map_err(Problem::unreadable)?;
    let mut scopes = vec![scope.as_ref().map_or("", Key::as_str).to_owned()];
    if let Some(outer) = outer {
        // Middleware between the layers can change what the same scope function returns.
        if own.stores_like(&outer.config) && (scope.is_none() || outer.scopes.ends_with(&scopes)) {
            return Ok(Admission::Forward(body.into()));
        }
        // A user ID may be unique only within its tenant, so every enclosing scope counts.
        scopes = [&outer.scopes[..], &scopes].concat();
        call = call.scope(&("nested", &scopes));
    }
    let digest = config.comparison.as_deref().unwrap_or(&Comparison::default()).digest(parts, &body.data);
    let digest = digest.map_err(|error| {
        tracing::error!(%error, "the value returned by `compare_with` could not be serialized");
        ErrorKind::Config
    })?;
    // This is text and the former fingerprint is a map, so a new record never matches the former one.
    let call =
        call.fingerprint(digest.to_hex().as_str()).or_fingerprint(Arc::new(former::lazy(parts, body.data.clone())));
    let protection = Protection { config, scopes, is_delegated: false.into() };
    Ok(Admission::Protect(call.into(), protection.into(), body.into()))
}

fn key(config: &Config, parts: &Parts) -> Result<String, Problem> {
    let detail = match parse_key(parts.headers.get_all(&config.header).iter().map(HeaderValue::as_bytes))? {
        None => "This endpoint requires an idempotency key, such as a UUID. Send the same key with every retry.",
        Some(key) if config.scope.is_none() && key.len() < SHORTEST_SHARED_KEY => {
            "The key must have at least 16 characters."
        }
        Some(key) if !config.key_checks.iter().all(|accepts| accepts(&key)) => {
            "The key does not have the format that this service requires."
        }
        Some(key) => return Ok(key),
    };
    Err(Problem::invalid_key(detail))
}
