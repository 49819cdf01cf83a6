#![cfg_attr(any(not(doctest), feature = "macros"), doc = include_str!("../README.md"))]
#![cfg_attr(not(doctest), doc = include_str!("manual/links.html"))]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
mod compat;
#[cfg(any(doc, doctest))]
pub mod manual;

/// Traits, protocol and record types for [custom stores](crate::store::RecordStore).
///
/// The `conformance` feature adds the test suite that every store must pass.
pub mod store {
    #[cfg(feature = "conformance")]
    pub use idem_core::conformance;
    #[doc(hidden)]
    pub use idem_core::store::compat::*;
    pub use idem_core::store::{Cause, NotReady, RecordStore, Store, StoreError, StoreErrorKind, Transaction};
    pub use idem_core::{protocol, record};
}

/// Types for making calls without the attribute, and for custom keys and result encodings.
pub mod call {
    pub use idem_core::{
        AlreadyInstalled, Amending, Argument, Call, CarriesIdem, DecodeError, DecodeReason, EncodeError, Errors,
        FieldsWriter, Fingerprint, FingerprintBuilder, FingerprintError, InvalidKey, Judged, Keepable, Key, Listing,
        Mapped, Operation, Recovering, Reply, Resolving,
    };
}

/// The Postgres store, and support for calls in a transaction (`tx = tx` or [`Call::run_in`](call::Call::run_in)).
#[cfg(feature = "postgres-adapter")]
pub mod postgres {
    #[cfg(any(feature = "postgres", feature = "sqlx-09"))]
    pub use idem_postgres::PostgresStore;
    pub use idem_postgres::{Adapter, PostgresError, SCHEMA, impl_transaction};
}

/// The Redis store's settings and errors.
#[cfg(feature = "redis")]
pub mod redis {
    #[cfg(feature = "redis-credentials")]
    pub use idem_redis::{BasicAuth, RedisResult, StreamingCredentialsProvider};
    pub use idem_redis::{BuildError, RedisCause, RedisStoreBuilder};
}

#[doc(hidden)]
pub use compat::*;
#[cfg(feature = "cache")]
pub use idem_core::CachedStore;
pub use idem_core::{
    Attempt, Codec, ConfigError, Engine, EngineBuilder, Error, ErrorKind, Fallback, Fence, IdempotencyKey, Identity,
    KeyWriter, Loss, MemoryStore, OnConflict, OnCrash, OnOutage, OnUnrecorded, Outcome, Policy, Sampler, install,
    metrics, test_engine, with_engine,
};
pub use idem_core::{Durability, preflight};
#[cfg(feature = "http")]
#[doc(inline)]
pub use idem_http as http;
#[cfg(feature = "macros")]
#[doc = include_str!("derived_key.md")]
pub use idem_macros::IdempotencyKey;
#[cfg(feature = "macros")]
#[doc = include_str!("attribute.md")]
#[cfg_attr(not(doctest), doc = include_str!("manual/links.html"))]
pub use idem_macros::idempotent;
#[cfg(feature = "queue")]
#[doc(inline)]
pub use idem_queue as queue;
#[cfg(feature = "redis")]
pub use idem_redis::RedisStore;
#[cfg(feature = "testing")]
#[doc(inline)]
pub use idem_testing as testing;

/// For the attribute's expansion. Not public API.
#[doc(hidden)]
pub mod __private {
    pub use idem_core::macros::*;
}
