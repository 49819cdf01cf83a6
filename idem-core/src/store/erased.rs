//! A type-erased [`Store`].

use std::any::TypeId;
use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Cause, Store, StoreError, SweepEnd};
use crate::durability::Durability;
use crate::identity::Identity;
use crate::preflight::Preflight;
use crate::protocol::{
    Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, Confirm, ConfirmReply, InspectReply, List, Page,
    Reading, Release, ReleaseReply, Renew, RenewReply, Replay, Resolve, ResolveReply,
};

/// The boxed future of a store's reply.
pub(crate) type BoxReply<'a, R> = BoxFuture<'a, Result<R, StoreError>>;

/// Defines a type-erased [`Store`], so that an engine has no type parameters. Boxing a future costs little compared
/// with a round trip.
macro_rules! any_store {
    ($($step:ident: $request:ty => $reply:ty),* $(,)?) => {
        pub(crate) trait AnyStore: fmt::Debug + Send + Sync {
            fn type_of(&self) -> TypeId;
            fn default_timeout(&self) -> Duration;
            fn set_timeout(&mut self, timeout: Duration);
            fn ready(&self) -> BoxFuture<'_, Result<(), Cause>>;
            fn location(&self) -> Option<String>;
            fn max_payload(&self) -> usize;
            fn shard(&self, identity: &Identity) -> u64;
            fn supports(&self, level: Durability) -> bool;
            fn has_cached_result(&self, request: &Claim) -> bool;
            fn has_cached_reply(&self, request: &Claim) -> bool;
            fn peek<'a>(&'a self, request: &'a Claim) -> Option<BoxReply<'a, Option<Replay>>>;
            fn on_transaction_body(&self);
            fn sweep_end(&self) -> Option<SweepEnd>;
            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>>;
            fn is_replica(&self) -> BoxReply<'_, bool>;
            $(fn $step<'a>(&'a self, request: &'a $request) -> BoxReply<'a, $reply>;)*
        }

        impl<S: Store> AnyStore for S {
            fn type_of(&self) -> TypeId {
                TypeId::of::<S>()
            }

            fn default_timeout(&self) -> Duration {
                Store::default_timeout(self)
            }

            fn set_timeout(&mut self, timeout: Duration) {
                Store::set_timeout(self, timeout);
            }

            fn ready(&self) -> BoxFuture<'_, Result<(), Cause>> {
                Box::pin(Store::ready(self))
            }

            fn location(&self) -> Option<String> {
                Store::location(self)
            }

            fn max_payload(&self) -> usize {
                Store::max_payload(self)
            }

            fn shard(&self, identity: &Identity) -> u64 {
                Store::shard(self, identity)
            }

            fn supports(&self, level: Durability) -> bool {
                Store::supports(self, level)
            }

            fn has_cached_result(&self, request: &Claim) -> bool {
                Store::has_cached_result(self, request)
            }

            fn has_cached_reply(&self, request: &Claim) -> bool {
                Store::has_cached_reply(self, request)
            }

            fn peek<'a>(&'a self, request: &'a Claim) -> Option<BoxReply<'a, Option<Replay>>> {
                Store::peek(self, request)
            }

            fn on_transaction_body(&self) {
                Store::on_transaction_body(self);
            }

            fn sweep_end(&self) -> Option<SweepEnd> {
                Store::sweep_end(self)
            }

            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>> {
                Box::pin(Store::preflight(self, level))
            }

            fn is_replica(&self) -> BoxReply<'_, bool> {
                Box::pin(Store::is_replica(self))
            }

            $(fn $step<'a>(&'a self, request: &'a $request) -> BoxReply<'a, $reply> {
                Box::pin(Store::$step(self, request))
            })*
        }
    };
}

any_store! {
    claim: Claim => ClaimReply,
    renew: Renew => RenewReply,
    complete: Complete => CompleteReply,
    release: Release => ReleaseReply,
    resolve: Resolve => ResolveReply,
    amend: Amend => AmendReply,
    inspect: Identity => InspectReply,
    read: Identity => Reading,
    list: List => Page,
    confirm: Confirm => ConfirmReply,
}
