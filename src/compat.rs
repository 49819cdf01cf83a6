//! Names that release 0.1.0 exported from the crate root.

#![allow(deprecated, reason = "this module re-exports the deprecated names")]

// Moved items are re-exported instead of aliased, so that glob imports of both paths stay unambiguous.
// Each re-export is hidden here, because rustdoc lists it despite the attribute on the root's glob import.
#[cfg(feature = "conformance")]
#[doc(hidden)]
pub use idem_core::conformance;
#[doc(hidden)]
pub use idem_core::{
    AlreadyInstalled, Argument, Call, CarriesIdem, DecodeError, DecodeReason, EncodeError, FieldsWriter, Fingerprint,
    FingerprintBuilder, FingerprintError, Inspection, InvalidKey, Judged, Keepable, KeepableError, Key, Named, OnLoss,
    Recovering, Reply, Seen, Settling, Standing, Store, StoreErrorKind, attempt, observe,
};
#[cfg(feature = "redis")]
#[doc(hidden)]
pub use idem_redis::{BuildError, RedisCause, RedisStoreBuilder};

#[deprecated(since = "0.1.2", note = "use `Identity`")]
pub type Operation = idem_core::Identity;
