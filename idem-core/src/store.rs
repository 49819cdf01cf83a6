//! A store: a place that keeps one record per identity and changes it atomically.
//!
//! Most authors implement [`RecordStore`], which has two methods. A store that cannot take a closure into its transaction, as
//! Redis, implements [`Store`] with a method for each verb of the [`protocol`](crate::protocol).

mod atomic;
#[cfg(feature = "cache")]
pub(crate) mod cached;
pub(crate) mod client;
pub(crate) mod memory;
mod transaction;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::durability::Durability;
use crate::identity::Identity;
use crate::preflight::Preflight;
use crate::protocol::{
    Claim, ClaimReply, Complete, CompleteReply, Confirm, ConfirmReply, InspectReply, List, Page, Release, ReleaseReply,
    Renew, RenewReply, Resolve, ResolveReply,
};
use crate::record::Corrupt;

pub use atomic::RecordStore;
pub use transaction::Transaction;

/// A place that keeps one record per identity and changes it atomically, with a method for each verb.
///
/// Each method does exactly what the pure function of its name in [`protocol`](crate::protocol) decides, in one atomic step
/// over one record. If its answer is missing, the step may have happened: the error is then [`StoreError::Ambiguous`]. It is
/// safe to send the same request again.
///
/// # Cancellation
///
/// If a future is dropped early, its step is done or not done, never half done, and the store stays usable.
///
/// # Errors
///
/// Each method returns a [`StoreError`] if there is no clear answer.
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Tells how long an engine will wait for each answer
    /// ([`EngineBuilder::store_timeout`](crate::EngineBuilder::store_timeout)). Called once, when the engine is built. The
    /// first try of a claim gets half of it. A store that has to connect first can give up before that, and say that nothing
    /// was sent. Ignored by default.
    fn set_timeout(&mut self, timeout: Duration) {
        let _ = timeout;
    }

    /// Connects, and looks for what would make calls fail, for [`Engine::ready`](crate::Engine::ready). Does nothing by default.
    ///
    /// # Errors
    ///
    /// One line that says what to do.
    fn ready(&self) -> impl Future<Output = Result<(), Cause>> + Send {
        async { Ok(()) }
    }

    /// Wins the right to run, or says why not.
    fn claim(&self, request: &Claim) -> impl Future<Output = Result<ClaimReply, StoreError>> + Send;

    /// Keeps the caller's own claim for another lease.
    fn renew(&self, request: &Renew) -> impl Future<Output = Result<RenewReply, StoreError>> + Send;

    /// Finishes the caller's own claim with its result.
    fn complete(&self, request: &Complete) -> impl Future<Output = Result<CompleteReply, StoreError>> + Send;

    /// Gives up the caller's own claim, unfinished.
    fn release(&self, request: &Release) -> impl Future<Output = Result<ReleaseReply, StoreError>> + Send;

    /// Says what became of an attempt, as a person or a job found out.
    fn resolve(&self, request: &Resolve) -> impl Future<Output = Result<ResolveReply, StoreError>> + Send;

    /// Tells what is known of an identity. Changes nothing.
    fn inspect(&self, identity: &Identity) -> impl Future<Output = Result<InspectReply, StoreError>> + Send;

    /// Lists a part of the records: few enough to hold up nobody else. Changes nothing.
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

    /// Grades the deployment for calls at `level`, for [`Engine::preflight`](crate::Engine::preflight). By default,
    /// every grade is unknown.
    fn preflight(&self, level: Durability) -> impl Future<Output = Result<Preflight, Cause>> + Send {
        let _ = level;
        async { Ok(Preflight::new()) }
    }
}

/// No clear answer from a store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The step did not happen: there is no connection, or the server refused it.
    #[error("the store is unavailable")]
    Unavailable(#[source] Cause),
    /// The step may have happened: its answer is missing or makes no sense.
    #[error("the store's answer is missing")]
    Ambiguous(#[source] Cause),
    /// The record can't be read, so the step did not happen. For a [`RecordStore`], whose callers get it as their reply.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
}

/// The cause of a [`StoreError`], in the store's own words, without keys or values.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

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
    /// What kind of error it is.
    #[must_use]
    pub const fn kind(&self) -> StoreErrorKind {
        match self {
            Self::Unavailable(_) | Self::Corrupt(_) => StoreErrorKind::Unavailable,
            Self::Ambiguous(_) => StoreErrorKind::Ambiguous,
        }
    }
}

impl StoreErrorKind {
    /// The kind as one word, as metrics and logs show it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Ambiguous => "ambiguous",
        }
    }
}

/// Why a store can't serve calls, in one line that says what to do. [`Engine::ready`](crate::Engine::ready) returns it.
#[derive(thiserror::Error)]
#[error(transparent)]
pub struct NotReady(#[from] Cause);

/// `main` shows an error this way.
impl fmt::Debug for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An answer that a store is working on.
pub(crate) type Answer<'a, R> = Pin<Box<dyn Future<Output = Result<R, StoreError>> + Send + 'a>>;

/// [`Store`] with its types erased, so that an engine has no type parameters. Beside a round trip a boxed future is nothing.
macro_rules! any_store {
    ($($verb:ident: $request:ty => $reply:ty),* $(,)?) => {
        pub(crate) trait AnyStore: fmt::Debug + Send + Sync {
            fn set_timeout(&mut self, timeout: Duration);
            fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), Cause>> + Send + '_>>;
            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>>;
            $(fn $verb<'a>(&'a self, request: &'a $request) -> Answer<'a, $reply>;)*
        }

        impl<S: Store> AnyStore for S {
            fn set_timeout(&mut self, timeout: Duration) {
                Store::set_timeout(self, timeout);
            }

            fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), Cause>> + Send + '_>> {
                Box::pin(Store::ready(self))
            }

            fn preflight(&self, level: Durability) -> BoxFuture<'_, Result<Preflight, Cause>> {
                Box::pin(Store::preflight(self, level))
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
    inspect: Identity => InspectReply,
    list: List => Page,
}
