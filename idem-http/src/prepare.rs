//! Everything between admission and the claim: finds the scope, and fingerprints the request.

use std::sync::Arc;

use http::request::Parts;
use http_body::Body as _;
use http_body_util::Limited;
use idem_core::{Attempt, Error, ErrorKind, Operation};

use crate::admission::Refusal;
use crate::body::{self, Body};
use crate::config::Config;
use crate::nesting::{Hold, Inbox, Level, Protection};
use crate::problem::Problem;
use crate::request::Routing;
use crate::target::{Address, Payload, Target};
use crate::unread::Peek;
use crate::upload::Upload;

const MAX_BUFFERED: usize = 2 << 20;

pub(crate) enum Prepared {
    Protect(Box<Target>, Inbox, Arc<Protection>, Body),
    /// An enclosing layer holds the record, and applies this layer's options.
    Forward(Attempt, Arc<Protection>, Body),
}

pub(crate) fn operation(config: &Config, parts: &Parts) -> Operation {
    config.engine.operation(Routing::of(config, parts).name()).policy(config.policy())
}

/// Prepares a request that has a key, or accounts for its refusal.
pub(crate) async fn prepare(
    config: &Arc<Config>,
    key: Result<String, Refusal>,
    parts: &Parts,
    body: Body,
) -> Result<Prepared, Refusal> {
    let outer = Protection::of(parts);
    let prepared = match key {
        Ok(key) => locate(config, outer, key, parts, body).await,
        Err(refusal) => Err(refusal),
    };
    if let Some(outer) = outer
        && !matches!(prepared, Ok(Prepared::Forward(..)))
    {
        outer.hold.delegate();
    }
    if matches!(&prepared, Err(Refusal::Problem(problem)) if problem.code() == ErrorKind::InvalidKey.as_str()) {
        // The engine fails a blank key under every policy, which counts the request as `invalid_key`.
        let _ = operation(config, parts).key("").run(async |_| Ok::<_, Error>(())).await;
    }
    prepared
}

async fn locate(
    own: &Arc<Config>,
    outer: Option<&Protection>,
    key: String,
    parts: &Parts,
    body: Body,
) -> Result<Prepared, Refusal> {
    let config = match outer {
        None => Arc::clone(own),
        Some(outer) => Arc::new(own.inside(&outer.config).map_err(|option| {
            tracing::error!(
                option,
                "this option has no effect inside another idempotency layer: set it on the outer one"
            );
            Problem::from(ErrorKind::Config)
        })?),
    };
    let routing = Routing::of(&config, parts);
    let name = routing.name();
    let operation = config.engine.operation(name.clone());
    let (operation, scope) = match &config.scope {
        None => (operation, None),
        Some(scope) => match (scope.apply)(parts, operation).await {
            Ok((_, None)) => {
                tracing::warn!("a request with an idempotency key has no scope: authenticate it outside the layer");
                return Err(Problem::no_scope().into());
            }
            Ok(scoped) => scoped,
            Err(response) => return Err(Refusal::Response(response.into())),
        },
    };
    let (payload, body) = receive(&config, parts, body).await?;
    let level = Level::new(own, scope.as_ref(), &key, outer);
    if !level.joins {
        routing.warn_if_unrouted();
    }
    let mut address = Address { operation, key: key.clone(), names: routing.aliases(&name), scopes: Vec::new() };
    if let Some(outer) = outer {
        address = outer.enclose(address, own, &level, scope);
    }
    let target = Box::new(Target::new(address, &config, parts, &payload)?);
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
            return Ok(Prepared::Forward(attempt, protection.into(), body));
        }
    }
    levels.push(level.counted());
    let (hold, inbox) = Hold::new(Arc::clone(&config), name, key, outer);
    Ok(Prepared::Protect(target, inbox, Protection { config, hold, levels }.into(), body))
}

/// Buffers the body if it is compared. Returns what the fingerprint needs, and the body for the handler.
async fn receive(config: &Config, parts: &Parts, body: Body) -> Result<(Payload, Body), Problem> {
    let (max, compares) = (config.max_request.unwrap_or(MAX_BUFFERED), config.comparison().covers_body());
    let is_limited = compares || config.max_request.is_some();
    if is_limited && body.size_hint().lower() > max as u64 {
        return Err(Problem::too_large());
    }
    let body = Body::new(Upload::new(body, config, parts));
    if compares {
        let whole = body::read(body, max).await.map_err(Problem::unreadable)?;
        return Ok((Payload::Buffered(whole.data.clone()), whole.into()));
    }
    let (peek, body) = Peek::new(if is_limited { Body::new(Limited::new(body, max)) } else { body }, max);
    Ok((Payload::Unread(peek), body))
}
