//! The store of an engine that serves only calls in a transaction.

use super::{RecordStore, StoreError};
use crate::identity::Identity;
use crate::protocol::{List, Page, Step, Stored};

/// Fails every request with a configuration error.
#[derive(Debug)]
pub(crate) struct NoStore;

fn no_store() -> StoreError {
    StoreError::Config(
        "this engine serves only calls in a transaction; if the function does nothing but write to the database, add \
         `tx = tx`; otherwise, give the engine a store"
            .into(),
    )
}

impl RecordStore for NoStore {
    async fn update<R: Send>(
        &self,
        _: &Identity,
        _: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        Err(no_store())
    }

    async fn page(&self, _: &List) -> Result<Page, StoreError> {
        Err(no_store())
    }
}
