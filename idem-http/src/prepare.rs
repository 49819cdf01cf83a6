//! Everything between admission and the claim: finds the scope, reads the body and fingerprints the request.

use std::sync::Arc;

use http::request::Parts;
use idem_core::macros::HandlerEngine;
use idem_core::{ErrorKind, Operation};
use tokio::task;

use crate::admission::Refusal;
use crate::body::Body;
use crate::config::{Config, Scope};
use crate::problem::Problem;
use crate::target::{Address, Received};
use crate::upload::{Streamed, receive};

/// A request that is ready to claim its key.
pub(crate) struct Prepared {
    pub(crate) address: Address,
    pub(crate) request: Arc<Received>,
    pub(crate) streamed: Option<Streamed>,
    /// The task in which the request reached the outermost layer.
    pub(crate) task: Option<task::Id>,
    pub(crate) engine: Option<HandlerEngine>,
}

pub(crate) fn operation(config: &Config) -> Operation {
    let operation = config.engine.operation(config.name.clone());
    if config.storage.is_some() { operation.policy(config.policy) } else { operation }
}

/// Prepares a request that has a key. A refusal comes with the request, whose head is needed to render it.
pub(crate) async fn prepare(
    mut request: Arc<Received>,
    key: Result<String, Refusal>,
    body: Body,
) -> Result<Prepared, (Refusal, Arc<Received>)> {
    let refusal = match read(&mut request, key, body).await {
        Ok((address, streamed)) => {
            let engine = request.config.handler_engine();
            return Ok(Prepared { address, request, streamed, task: task::try_id(), engine });
        }
        Err(refusal) => refusal,
    };
    if matches!(&refusal, Refusal::Problem(problem) if problem.code() == ErrorKind::InvalidKey.as_str()) {
        operation(&request.config).count_invalid_header();
    }
    Err((refusal, request))
}

/// Reads `body` into `request`, unless it is streamed, and returns the address of the request's record.
async fn read(
    request: &mut Arc<Received>,
    key: Result<String, Refusal>,
    body: Body,
) -> Result<(Address, Option<Streamed>), Refusal> {
    let request = Arc::get_mut(request).expect("a request is not shared before it is prepared");
    let key = key?;
    let operation = scoped(&request.config, &request.parts).await?;
    let (body, streamed) = receive(&request.config, &request.parts, body).await?;
    request.body = body;
    let digest = request.digest(request.config.uri(&request.parts)).map_err(|error| {
        tracing::error!(%error, "the value returned by `compare_with` could not be serialized");
        Problem::from(ErrorKind::Config)
    })?;
    Ok((Address { operation, key, aliases: Vec::new(), digest, outer_digest: None }, streamed))
}

/// Returns the request's operation with its scope.
async fn scoped(config: &Config, parts: &Parts) -> Result<Operation, Refusal> {
    let operation = match config.scope.as_deref() {
        None => return Ok(operation(config)),
        Some((Scope::Sync(apply), _)) => apply(parts, operation(config)),
        Some((Scope::Async(apply), _)) => apply(parts, operation(config)).await.map_err(Refusal::Response)?,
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
