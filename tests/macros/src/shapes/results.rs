//! Return types and control flow.

use std::error::Error as StdError;
use std::num::ParseIntError;
use std::pin::Pin;

use idem::{Error, Outcome, idempotent};
use serde::{Serialize, de::DeserializeOwned};

use super::{ran, runs_once};

#[idempotent(key = id)]
async fn unit(id: u64) -> Result<(), Error> {
    ran();
    let _ = id;
    Ok(())
}

#[idempotent(key = id)]
async fn generic<T: Serialize + DeserializeOwned>(id: u64, value: T) -> Result<T, Error> {
    ran();
    Ok(value)
}

#[idempotent(key = id)]
async fn opaque(id: u64) -> Result<impl Serialize + DeserializeOwned + Into<u64>, Error> {
    ran();
    Ok(u32::try_from(id).unwrap_or_default())
}

#[idempotent(key = id)]
async fn outcome(id: u64) -> Result<Outcome<u64>, Error> {
    ran();
    Ok(id.into())
}

#[test]
fn values() {
    runs_once((), async || unit(7).await);
    runs_once(Some(1), async || generic(7, Some(1)).await);
    runs_once(7_u64, async || opaque(7).await.map(Into::into));
    runs_once(7, async || outcome(7).await.map(Outcome::into_inner));
}

type Reply<T, E = Error> = Result<T, E>;
type Count = Reply<u64>;

#[idempotent(key = id)]
async fn alias(id: u64) -> Count {
    ran();
    Ok(id)
}

#[idempotent(key = id)]
async fn anyhow(id: &str) -> anyhow::Result<u64> {
    ran();
    anyhow::ensure!(!id.is_empty(), "no id");
    Ok(id.parse()?)
}

#[idempotent(key = id)]
async fn boxed(id: &str) -> Result<u64, Box<dyn StdError + Send + Sync>> {
    ran();
    if id.is_empty() {
        return Err("no id".into());
    }
    match id.parse() {
        Ok(id) => Ok(id),
        Err(error) => Err(Box::new(error)),
    }
}

#[derive(Debug, thiserror::Error)]
enum ShipError {
    #[error("no number")]
    Number(#[from] ParseIntError),
    #[error("{0}")]
    Idem(#[from] Error),
}

#[idempotent(key = id)]
async fn own_error(id: &str) -> Result<u64, ShipError> {
    ran();
    Ok(id.parse()?)
}

#[test]
fn errors() {
    runs_once(7, async || alias(7).await);
    runs_once(7, async || anyhow("7").await);
    runs_once(7, async || boxed("7").await);
    runs_once(7, async || own_error("7").await);
}

#[idempotent(key = depth)]
async fn descend(depth: u64) -> Result<u64, Error> {
    if depth == 0 {
        ran();
        return Ok(0);
    }
    Ok(1 + Box::pin(descend(depth - 1)).await?)
}

#[idempotent(key = depth, detach)]
async fn descend_detached(depth: u64) -> Result<u64, Error> {
    if depth == 0 {
        ran();
        return Ok(0);
    }
    Ok(1 + deeper(depth - 1).await?)
}

fn deeper(depth: u64) -> Pin<Box<dyn Future<Output = Result<u64, Error>> + Send>> {
    Box::pin(descend_detached(depth))
}

#[idempotent(key = id)]
async fn endless(id: u64) -> Result<u64, Error> {
    ran();
    let mut tries = 0;
    loop {
        tries += 1;
        tokio::task::yield_now().await;
        if tries == 3 {
            return Ok(id + tries);
        }
    }
}

#[expect(clippy::todo, reason = "another day")]
#[idempotent(key = id)]
async fn unfinished(id: u64) -> Result<u64, Error> {
    ran();
    if id == 7 {
        return Ok(id);
    }
    todo!()
}

#[test]
fn recursive_and_diverging_bodies() {
    runs_once(3, async || descend(3).await);
    runs_once(3, async || descend_detached(3).await);
    runs_once(10, async || endless(7).await);
    runs_once(7, async || unfinished(7).await);
}
