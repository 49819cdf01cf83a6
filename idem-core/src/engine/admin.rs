//! The administrative API, and the requests and options that its methods share.

pub(crate) mod forget;
mod reject;

// rustdoc lists `impl` blocks in source order. The blank line stops rustfmt from sorting these modules.
mod inspect;
pub(crate) mod resolve;

pub(crate) mod amend;
pub(crate) mod listing;
pub(crate) mod sample;

use std::time::Duration;

use tracing::Span;

use super::Engine;
use crate::codec::EncodeError;
use crate::durability::Durability;
use crate::error::{Error, Failure};
use crate::identity::Identity;
use crate::outcome::Keepable;
use crate::policy::{Policy, millis};
use crate::protocol::Written;
use crate::record::{Fence, Kept};
use crate::store::{AnyStore, BoxReply, StoreError};

impl Engine {
    /// Sends a request about `identity`, and retries once if the reply is lost. Retrying a write is safe, because the
    /// store recognizes a change that the first request has already made.
    pub(super) async fn admin_request<'a, R>(
        &'a self,
        op: &'static str,
        identity: &Identity,
        limit: Duration,
        request: impl Fn(&'a dyn AnyStore) -> BoxReply<'a, R>,
    ) -> Result<R, Error> {
        let instruments = self.instrumentation().for_operation(identity.shared_name());
        let reply = self.store().request(op, 2, limit, &instruments, request).await;
        reply.map_err(|error| Error::about(identity, Failure::NoAnswer(error)))
    }

    /// Encodes a result that an operator supplies.
    pub(super) fn encode<T: Keepable>(&self, identity: &Identity, result: &T) -> Result<Kept, Error> {
        let settings = self.settings();
        let not_kept = || Error::about(identity, Failure::ResultNotKept);
        // During a migration, the record may be in any of these stores.
        let holders = self.holders(&identity.shared_name());
        let max_payload = holders.iter().map(|(holder, _)| holder.store().max_payload()).fold(usize::MAX, usize::min);
        let limit = settings.policy.size_limit(max_payload);
        let encoded = result.encode(settings.codec, limit);
        if let Err(EncodeError::Lossy { type_name, field }) = &encoded {
            let instruments = self.instrumentation().for_operation(identity.shared_name());
            instruments.report_lossy(type_name, field.as_deref(), &Span::current());
        }
        let kept = encoded.map_err(|_| not_kept())?;
        #[cfg(feature = "compression")]
        let kept = kept.compressed_above(settings.policy.get_compress_above());
        kept.within(limit).map_err(|_| not_kept())
    }

    /// Waits until an operator's write to this store has reached `level`.
    pub(super) async fn confirm_change(
        &self,
        write: (&Identity, Fence, Written),
        level: Durability,
    ) -> Result<(), Failure> {
        let instruments = self.instrumentation().for_operation(write.0.shared_name());
        self.confirm("resolve", write, level, &instruments).await.map(drop)
    }
}

/// The options of an operator's write.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Options {
    /// The TTL in milliseconds.
    pub(super) ttl: Option<u64>,
    pub(super) durability: Option<Durability>,
    pub(super) is_for_any_arguments: bool,
}

impl Options {
    /// Returns an error if the options apply only to a write that stores a result.
    pub(super) fn check_without_result(self) -> Result<(), Failure> {
        if self.is_for_any_arguments {
            return Err(Failure::Setup(StoreError::Config("`any_arguments` applies only to a result".into())));
        }
        Ok(())
    }

    pub(super) fn set_retention(&mut self, retention: Duration) {
        self.ttl = Some(millis(retention.clamp(Duration::from_millis(1), Policy::MAX_DURATION)));
    }

    /// Returns the durability level to wait for, or an error if it is invalid or the engine's store does not support
    /// it.
    pub(super) fn level(self, engine: &Engine) -> Result<Durability, Failure> {
        let level = self.durability.unwrap_or(engine.settings().policy.get_result_durability());
        // Validation limits a level's timeout by the lease. An operator's write has no lease, so use the longest
        // possible lease.
        let policy = Policy::new().lease(Policy::MAX_DURATION).durability(level);
        policy.check_for(|level| engine.store().backend().supports(level)).map_err(Failure::Policy)?;
        Ok(level)
    }
}
