//! Everything before the claim: checks the key, finds the scope, and fingerprints the request.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderValue, Response};
use http_body::Body as _;
use idem_core::{Attempt, Error, ErrorKind, Operation};

use crate::body::{self, Body};
use crate::config::Config;
use crate::key::parse_key;
use crate::nesting::{Hold, Inbox, Level, Protection};
use crate::problem::Problem;
use crate::request::Routing;
use crate::target::{Address, Target};

const SHORTEST_SHARED_KEY: usize = 16;

pub(crate) enum Admission {
    Protect(Box<Target>, Inbox, Arc<Protection>, Body),
    /// An enclosing layer holds the record, and applies this layer's options.
    Forward(Attempt, Arc<Protection>, Body),
    /// The scope function rejected the request with this response.
    Deny(Response<Body>),
}

pub(crate) fn operation(config: &Config, parts: &Parts) -> Operation {
    config.engine.operation(Routing::of(config, parts).name()).policy(config.policy())
}

/// Admits a request that has a key or requires one.
pub(crate) async fn admit(config: Arc<Config>, parts: &Parts, body: Body) -> Result<Admission, Problem> {
    let outer = parts.extensions.get::<Arc<Protection>>();
    let admission = prepare(&config, outer.map(Arc::as_ref), parts, body).await;
    if let Some(outer) = outer
        && !matches!(admission, Ok(Admission::Forward(..)))
    {
        outer.hold.delegate();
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
    let key = key(&config, parts, config.scope.is_some() || outer.is_some_and(Protection::is_scoped))?;
    let routing = Routing::of(&config, parts);
    let name = routing.name();
    let operation = config.engine.operation(name.clone());
    let (operation, scope) = match &config.scope {
        None => (operation, None),
        Some(scope) => match (scope.apply)(parts, operation).await {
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
    let level = Level::new(own, scope.as_ref(), outer);
    if !level.joins {
        routing.warn_if_unrouted();
    }
    let mut address = Address { operation, key, names: routing.aliases(&name), scopes: Vec::new() };
    if let Some(outer) = outer {
        address = outer.enclose(address, own, &level, scope);
    }
    let target = Box::new(Target::new(address, &config, parts, &body.data)?);
    let mut levels: Vec<_> = outer.iter().flat_map(|outer| &outer.levels).cloned().collect();
    if let Some(Protection { hold, config: enclosing, .. }) = outer {
        config.warn_of_overrides(&hold.owner, level.joins);
        if !level.joins {
            hold.delegate();
            hold.withdraw().await;
        } else if let Some(attempt) = parts.extensions.get::<Attempt>()
            && let Some(attempt) = Box::pin(hold.join(&config, &target, attempt.clone())).await?
        {
            let config = if level.is_counted { config } else { Arc::clone(enclosing) };
            levels.push(level);
            let protection = Protection { config, hold: Arc::clone(hold), levels };
            return Ok(Admission::Forward(attempt, protection.into(), body.into()));
        }
    }
    levels.push(level.counted());
    let (hold, inbox) = Hold::new(Arc::clone(&config), name);
    Ok(Admission::Protect(target, inbox, Protection { config, hold, levels }.into(), body.into()))
}

fn key(config: &Config, parts: &Parts, is_scoped: bool) -> Result<String, Problem> {
    let detail = match parse_key(parts.headers.get_all(&config.header).iter().map(HeaderValue::as_bytes))? {
        None => "This endpoint requires an idempotency key, such as a UUID. Send the same key with every retry.",
        Some(key) if !is_scoped && key.len() < SHORTEST_SHARED_KEY => "The key must have at least 16 characters.",
        Some(key) if !config.key_checks.iter().all(|accepts| accepts(&key)) => {
            "The key does not have the format that this service requires."
        }
        Some(key) => return Ok(key),
    };
    Err(Problem::invalid_key(detail))
}
