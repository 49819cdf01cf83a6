//! Everything between admission and the claim: finds the scope, reads the body and fingerprints the request.

use std::sync::Arc;

use http::request::Parts;
use idem_core::{Error, ErrorKind, Operation};
use tokio::task;

use crate::admission::Refusal;
use crate::body::Body;
use crate::config::{Config, Scope};
use crate::problem::Problem;
use crate::request::Routing;
use crate::target::{Address, Received};
use crate::upload::{Streamed, receive};

/// A request that is ready to claim its key.
pub(crate) struct Prepared {
    pub(crate) address: Address,
    pub(crate) request: Arc<Received>,
    pub(crate) streamed: Option<Streamed>,
    /// The task in which the request reached the outermost layer.
    pub(crate) task: Option<task::Id>,
}

pub(crate) fn operation(config: &Config, parts: &Parts) -> Operation {
    let name = config.name.clone().unwrap_or_else(|| Routing::new(config, parts).default_name());
    let operation = config.engine.operation(name);
    if config.storage.is_some() { operation.policy(config.policy) } else { operation }
}

/// Prepares a request that has a key. A refusal comes with the request's head, which is needed to render it.
pub(crate) async fn prepare(
    config: Arc<Config>,
    key: Result<String, Refusal>,
    parts: Parts,
    body: Body,
) -> Result<Prepared, (Refusal, Box<Parts>)> {
    let received = async {
        let key = key?;
        let operation = scoped(&config, &parts).await?;
        Ok((key, operation, receive(&config, &parts, body).await?))
    };
    let (key, operation, (body, streamed)) = match received.await {
        Ok(received) => received,
        Err(refusal) => {
            if matches!(&refusal, Refusal::Problem(problem) if problem.code() == ErrorKind::InvalidKey.as_str()) {
                // Make a call with a blank key, only so that the engine counts the request as `invalid_key`. It fails
                // under every policy.
                let _ = Box::pin(operation(&config, &parts).key("").run(async |_| Ok::<_, Error>(()))).await;
            }
            return Err((refusal, parts.into()));
        }
    };
    let request = Arc::new(Received { config, parts, body });
    let routing = Routing::new(&request.config, &request.parts);
    let digest = request.digest(routing.uri()).map_err(|error| {
        tracing::error!(%error, "the value returned by `compare_with` could not be serialized");
        (Problem::from(ErrorKind::Config).into(), request.parts.clone().into())
    })?;
    let address = Address { operation, key, aliases: routing.aliases(), digest, outer_digest: None };
    Ok(Prepared { address, request, streamed, task: task::try_id() })
}

/// Returns the request's operation with its scope.
async fn scoped(config: &Config, parts: &Parts) -> Result<Operation, Refusal> {
    let operation = match config.scope.as_deref() {
        None => return Ok(operation(config, parts)),
        Some((Scope::Sync(apply), _)) => apply(parts, operation(config, parts)),
        Some((Scope::Async(apply), _)) => apply(parts, operation(config, parts)).await.map_err(Refusal::Response)?,
    };
    if operation.scope_key().is_some() {
        return Ok(operation);
    }
    if config.is_actix {
        tracing::warn!(
            "a request with an idempotency key has no scope: authenticate it outside the middleware, and pass the user to \
             the scope function with `extension`, because it cannot see actix-web's extensions"
        );
    } else {
        tracing::warn!("a request with an idempotency key has no scope: authenticate it outside the layer");
    }
    Err(Problem::no_scope().into())
}
