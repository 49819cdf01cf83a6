//! The contender that uses idem as an application would, through the attribute and the installed engine.

use axum::routing::MethodRouter;
use idem::http::IdempotencyLayer;
use idem::{Engine, ErrorKind, idempotent};

use crate::effect::effect;
use crate::failure::Failure;
use crate::outcome::Outcome;
use crate::shapes::Shape;
use crate::sized::{Library, echo};

/// idem with the installed engine.
#[derive(Clone)]
pub(crate) struct Idem;

impl Library for Idem {
    async fn call<T: Shape>(&self, key: &str, input: &T) -> Result<T, Failure> {
        Ok(repeat(key, input).await?)
    }

    fn protect(&self, route: MethodRouter) -> MethodRouter {
        route.layer(IdempotencyLayer::shared(&Engine::current()).name("bench.charge"))
    }
}

/// idem with an engine of its own.
#[derive(Clone)]
pub(crate) struct OnEngine(pub(crate) Engine);

impl Library for OnEngine {
    async fn call<T: Shape>(&self, key: &str, input: &T) -> Result<T, Failure> {
        Ok(idem::with_engine(self.0.clone(), repeat(key, input)).await?)
    }

    fn protect(&self, route: MethodRouter) -> MethodRouter {
        route.layer(IdempotencyLayer::shared(&self.0).name("bench.charge"))
    }
}

#[idempotent(name = "bench.charge", key = key)]
async fn repeat<T: Shape>(key: &str, input: &T) -> Result<T, idem::Error> {
    Ok(echo(input))
}

#[idempotent(name = "bench.charge", key = order)]
pub(crate) async fn charge(order: &str, cents: u64) -> Result<String, idem::Error> {
    let _ = cents;
    Ok(effect(order).await)
}

pub(crate) async fn call(order: &str) -> Result<Outcome, Failure> {
    match charge(order, 4200).await {
        Ok(receipt) => Ok(Outcome::Result(receipt)),
        Err(error) if error.kind() == ErrorKind::InFlight => {
            Ok(Outcome::Conflict(error.retry_after().unwrap_or_default()))
        }
        Err(error) => Err(error.into()),
    }
}
