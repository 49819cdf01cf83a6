//! The other names and encodings under which a call's record may be stored.

use std::borrow::Cow;
use std::sync::Arc;

use super::Call;
use crate::fingerprint::{Fingerprint, FingerprintBuilder};
use crate::key::{IdempotencyKey, Key};

/// Computes a call's fingerprints in earlier formats. Not public API.
pub trait Former: Send + Sync {
    /// Returns the fingerprints in the order in which they are tried.
    fn fingerprints(&self) -> Vec<Fingerprint>;
}

impl<F: Fn() -> Vec<Fingerprint> + Send + Sync> Former for F {
    fn fingerprints(&self) -> Vec<Fingerprint> {
        self()
    }
}

/// Another name or scope of a call. Parts that are not set are the call's own. Not public API.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Alias {
    pub(super) name: Option<Cow<'static, str>>,
    #[expect(clippy::option_option, reason = "an alias can keep, replace or remove the scope")]
    pub(super) scope: Option<Option<Key>>,
    pub(super) overlaps: bool,
}

impl Alias {
    /// Sets the operation name.
    pub fn name(self, name: impl Into<Cow<'static, str>>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Sets the scope.
    pub fn scope(self, scope: Option<&Key>) -> Self {
        Self { scope: Some(scope.cloned()), ..self }
    }

    /// Claims new keys under this alias, like [`Fallback::overlap`](crate::Fallback::overlap).
    pub fn overlap(self) -> Self {
        Self { overlaps: true, ..self }
    }
}

/// The aliases and earlier encodings under which a call's record may be stored. Most calls have none.
#[derive(Default)]
pub(super) struct Earlier {
    pub(super) aliases: Vec<Alias>,
    /// The key in the first format, if that may differ.
    pub(super) first_key: Option<Key>,
    /// The fingerprint in the first format. `None` if the arguments were given as one value, whose encoding is the same
    /// in both formats.
    pub(super) first_arguments: Option<FingerprintBuilder>,
}

impl Earlier {
    pub(super) fn for_first_release<K: IdempotencyKey + ?Sized>(key: &K) -> Box<Self> {
        Box::new(Self {
            first_key: Key::encode(key, true).ok(),
            first_arguments: Some(key.fingerprint(FingerprintBuilder::first_release())),
            ..Self::default()
        })
    }
}

impl Call {
    /// Also looks for the record under `alias`. Not public API.
    #[doc(hidden)]
    pub fn alias(mut self, alias: Alias) -> Self {
        self.earlier.get_or_insert_default().aliases.push(alias);
        self
    }

    /// Also accepts a record with one of the fingerprints that `former` computes. It is called only after a mismatch,
    /// and new records always get the current fingerprint. Not public API.
    #[doc(hidden)]
    pub fn or_fingerprints(self, former: Arc<dyn Former>) -> Self {
        Self { former: Some(former), ..self }
    }
}
