//! Traits for storage backends.
//!
//! Most backends implement [`RecordStore`]. A backend that must apply the [`protocol`](crate::protocol) on the server,
//! as Redis does, implements [`Store`] directly.

mod atomic;
#[cfg(feature = "cache")]
pub(crate) mod cached;
pub(crate) mod client;
#[doc(hidden)]
pub mod compat;
pub(crate) mod memory;
pub(crate) mod none;
pub(crate) mod transaction;

use std::any::TypeId;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::error::Elapsed;

use crate::durability::Durability;
use crate::identity::Identity;
use crate::preflight::Preflight;
use crate::protocol::{Amend, AmendReply, Confirm, ConfirmReply, List, Reading, Resolve, ResolveReply};
use crate::record::Corrupt;

pub use atomic::{RecordStore, UpdateHint};
#[doc(hidden)]
pub use compat::*;
pub use transaction::Transaction;

/// A storage backend with one method per protocol step.
///
/// Each method atomically applies the [`protocol`](crate::protocol) function of the same name to one record. If a reply
/// is lost, it returns [`StoreError::Ambiguous`]. Every request must be safe to retry.
///
/// # Cancellation
///
/// If a future is dropped, its step must be applied completely or not at all, and the store must remain usable.
///
/// # Errors
///
/// Each method returns [`StoreError`] if the request fails or its outcome is uncertain.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Receives the engine's [`store_timeout`](crate::EngineBuilder::store_timeout) when the engine is built.
    ///
    /// The engine waits half of this time for the first try of a claim. A store that is still connecting can give up
    /// before then, and report that nothing was sent instead of leaving the outcome in doubt. The default
    /// implementation does nothing.
    fn set_timeout(&mut self, timeout: Duration) {
        let _ = timeout;
    }

    /// Connects and checks the configuration, for [`Engine::ready`](crate::Engine::ready). The default checks nothing.
    ///
    /// # Errors
    ///
    /// Returns a one-line diagnosis.
    fn ready(&self) -> impl Future<Output = Result<(), Cause>> + Send {
        async { Ok(()) }
    }

    /// Describes the server without credentials, such as `Redis at 10.0.0.1:6379`. A call whose claim fails shows this
    /// in its error. The default is `None`.
    fn location(&self) -> Option<String> {
        None
    }

    /// Returns a number that identifies the server which holds the record of `identity`, without any I/O. The default
    /// is 0.
    ///
    /// The engine limits requests and detects outages separately for each shard, so that an unresponsive server does
    /// not delay the others. A record's shard may change, but there should be only about as many shards as servers.
    fn shard(&self, identity: &Identity) -> u64 {
        let _ = identity;
        0
    }

    /// Claims a key, or reports why the caller must not run.
    fn claim(&self, request: &Claim) -> impl Future<Output = Result<ClaimReply, StoreError>> + Send;

    /// Extends the caller's lease.
    fn renew(&self, request: &Renew) -> impl Future<Output = Result<RenewReply, StoreError>> + Send;

    /// Stores the result of the caller's attempt.
    fn complete(&self, request: &Complete) -> impl Future<Output = Result<CompleteReply, StoreError>> + Send;

    /// Releases the caller's claim without a result.
    fn release(&self, request: &Release) -> impl Future<Output = Result<ReleaseReply, StoreError>> + Send;

    /// Applies an operator's resolution.
    fn resolve(&self, request: &Resolve) -> impl Future<Output = Result<ResolveReply, StoreError>> + Send;

    /// Applies an operator's amendment. The default implementation fails with [`StoreError::Config`].
    fn amend(&self, request: &Amend) -> impl Future<Output = Result<AmendReply, StoreError>> + Send {
        let _ = request;
        async { Err(StoreError::Config("the store does not implement `Store::amend`".into())) }
    }

    /// Returns a whole record without modifying it. The default implementation fails with [`StoreError::Config`].
    fn read(&self, identity: &Identity) -> impl Future<Output = Result<Reading, StoreError>> + Send {
        let _ = identity;
        async { Err(StoreError::Config("the store does not implement `Store::read`".into())) }
    }

    /// Returns whether the store reads from a replica, whose records may be stale. The default is `false`.
    fn is_replica(&self) -> impl Future<Output = Result<bool, StoreError>> + Send {
        async { Ok(false) }
    }

    /// Returns a record's status without modifying it.
    fn inspect(&self, identity: &Identity) -> impl Future<Output = Result<InspectReply, StoreError>> + Send;

    /// Returns a page of records, small enough not to delay other requests.
    fn list(&self, request: &List) -> impl Future<Output = Result<Page, StoreError>> + Send;

    /// Returns whether [`confirm`](Self::confirm) implements `level`. A policy with an unsupported level is a
    /// configuration error. By default, only [`Durability::Acknowledged`] is supported.
    fn supports(&self, level: Durability) -> bool {
        level == Durability::Acknowledged
    }

    /// Waits until an earlier write has reached a supported level, without changing the record or its TTL. The write
    /// may have come from another connection or process.
    fn confirm(&self, request: &Confirm) -> impl Future<Output = Result<ConfirmReply, StoreError>> + Send {
        let _ = request;
        async { Ok(ConfirmReply::NotYet) }
    }

    /// Returns whether a claim would be replayed from a cache, without a store request. Not public API.
    #[doc(hidden)]
    fn has_cached_result(&self, _request: &Claim) -> bool {
        false
    }

    /// Starts reading the result that `request` would replay, without claiming. Returns `None` if the store has no
    /// cheap way to do that. Not public API.
    #[doc(hidden)]
    fn peek<'a>(&'a self, _request: &'a Claim) -> Option<BoxFuture<'a, Result<Option<Replay>, StoreError>>> {
        None
    }

    /// Notifies the test kit that a body in a transaction has finished, which it cannot infer from store requests. Not
    /// public API.
    #[doc(hidden)]
    fn on_transaction_body(&self) {}

    /// Grades the deployment for calls at `level`, for [`Engine::preflight`](crate::Engine::preflight). By default,
    /// every grade is unknown. Return a boxed [`StoreError::Config`] if the server cannot provide `level` until its
    /// setup changes.
    fn preflight(&self, level: Durability) -> impl Future<Output = Result<Preflight, Cause>> + Send {
        let _ = level;
        async { Ok(Preflight::new()) }
    }
}

/// A failed store request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The step did not happen: there is no connection, or the server refused it.
    #[error("the store is unavailable")]
    Unavailable(#[source] Cause),
    /// The step may have been applied, but the reply was lost or invalid.
    #[error("no valid reply from the store")]
    Ambiguous(#[source] Cause),
    /// A [`RecordStore`] could not parse the record, so the step was not applied.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The request had no effect, and retrying cannot help until the setup is corrected. The cause says how. The call
    /// fails with [`ErrorKind::Config`](crate::ErrorKind::Config), regardless of the outage policy.
    #[error("{0}")]
    Config(#[source] Cause),
    /// The server rejected the credentials or their permissions, so the step did not happen. The call fails with a
    /// retryable [`ErrorKind::Store`](crate::ErrorKind::Store), because credentials may be rotating. This is not an
    /// outage, so the body never runs [unprotected](crate::OnOutage::RunUnprotected).
    #[error("the store denied access")]
    Denied(#[source] Cause),
}

/// The underlying cause of a [`StoreError`]. It must not contain keys or values.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The cause of [`StoreError::Unavailable`] if a request has waited too long in the store's own queue. Not public API.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Busy(pub &'static str);

/// The reason why a request failed although the store is replying.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Overloaded {
    #[error("too many calls are waiting for the store")]
    Queue,
    #[error("deferred writes have used up their memory budget")]
    Budget,
    #[error("callers are giving up while they wait for the store, so new calls are refused")]
    Refused,
    #[error("the engine was shut down while the call waited for the store")]
    ShutDown,
    #[error("the store is replying too slowly")]
    Slow(#[source] Cause),
}

impl From<Overloaded> for StoreError {
    fn from(cause: Overloaded) -> Self {
        Self::Unavailable(cause.into())
    }
}

/// The kinds of [`StoreError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// See [`StoreError::Unavailable`].
    Unavailable,
    /// See [`StoreError::Ambiguous`].
    Ambiguous,
}

impl StoreError {
    /// Returns the kind of error.
    #[must_use]
    pub const fn kind(&self) -> StoreErrorKind {
        match self {
            Self::Unavailable(_) | Self::Corrupt(_) | Self::Config(_) | Self::Denied(_) => StoreErrorKind::Unavailable,
            Self::Ambiguous(_) => StoreErrorKind::Ambiguous,
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        match (self, self.overload()) {
            (_, Some(Overloaded::Slow(cause))) | (Self::Unavailable(cause), _) => cause.is::<Busy>(),
            _ => false,
        }
    }

    /// Returns whether the engine stopped waiting for the reply.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, Self::Ambiguous(cause) if cause.is::<Elapsed>())
    }

    pub(crate) fn overload(&self) -> Option<&Overloaded> {
        if let Self::Unavailable(cause) | Self::Ambiguous(cause) = self { cause.downcast_ref() } else { None }
    }

    /// Marks this error as caused by overload. `is_outage` is then `false`, so the call never runs unprotected because
    /// of it.
    pub(crate) fn into_overload(self) -> Self {
        match self {
            Self::Unavailable(cause) => Overloaded::Slow(cause).into(),
            Self::Ambiguous(cause) => Self::Ambiguous(Overloaded::Slow(cause).into()),
            error => error,
        }
    }

    /// Returns whether the outage policy applies. It does not if the store is misconfigured, denies access, is
    /// overloaded or is a full `MemoryStore`.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Config(_) | Self::Denied(_) => false,
            _ if self.overload().is_some() => false,
            // If a reply was lost and the retry then failed for a reason other than an outage, the engine wraps the
            // retry's error in `Ambiguous`. In that case the wrapped error decides.
            Self::Ambiguous(cause) => cause.downcast_ref().is_none_or(Self::is_outage),
            Self::Unavailable(cause) => !cause.is::<memory::Full>(),
            Self::Corrupt(_) => true,
        }
    }
}

impl StoreErrorKind {
    /// Returns the label used for this kind in metrics and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Ambiguous => "ambiguous",
        }
    }
}

/// A one-line diagnosis of why a store cannot serve calls, returned by [`Engine::ready`](crate::Engine::ready).
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct NotReady(#[from] Cause);

/// Uses the `Display` format, because an error that `main` returns is printed with `Debug`.
impl fmt::Debug for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The boxed future of a store's reply.
pub(crate) type Answer<'a, R> = Pin<Box<dyn Future<Output = Result<R, StoreError>> + Send + 'a>>;

/// Defines a type-erased [`Store`], so that an engine has no type parameters. Boxing a future costs little compared
/// with a round trip.
macro_rules! any_store {
    ($($verb:ident: $request:ty => $reply:ty),* $(,)?) => {
        pub(crate) trait AnyStore: fmt::Debug + Send + Sync {
            fn type_of(&self) -> TypeId;
            fn set_timeout(&mut self, timeout: Duration);
            fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), Cause>> + Send + '_>>;
            fn location(&self) -> Option<String>;
            fn shard(&self, identity: &Identity) -> u64;
            fn supports(&self, level: Durability) -> bool;
            fn has_cached_result(&self, request: &Claim) -> bool;
            fn peek<'a>(&'a self, request: &'a Claim) -> Option<Answer<'a, Option<Replay>>>;
            fn on_transaction_body(&self);
            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>>;
            fn is_replica(&self) -> Answer<'_, bool>;
            $(fn $verb<'a>(&'a self, request: &'a $request) -> Answer<'a, $reply>;)*
        }

        impl<S: Store> AnyStore for S {
            fn type_of(&self) -> TypeId {
                TypeId::of::<S>()
            }

            fn set_timeout(&mut self, timeout: Duration) {
                Store::set_timeout(self, timeout);
            }

            fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), Cause>> + Send + '_>> {
                Box::pin(Store::ready(self))
            }

            fn location(&self) -> Option<String> {
                Store::location(self)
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

            fn peek<'a>(&'a self, request: &'a Claim) -> Option<Answer<'a, Option<Replay>>> {
                Store::peek(self, request)
            }

            fn on_transaction_body(&self) {
                Store::on_transaction_body(self);
            }

            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>> {
                Box::pin(Store::preflight(self, level))
            }

            fn is_replica(&self) -> Answer<'_, bool> {
                Box::pin(Store::is_replica(self))
            }

            $(fn $verb<'a>(&'a self, request: &'a $request) -> Answer<'a, $reply> {
                Box::pin(Store::$verb(self, request))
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
