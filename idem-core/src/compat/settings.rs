//! Release 0.1.0's options.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{Codec, EncodeError};
use crate::engine::builder::EngineBuilder;
use crate::lease::Loss;
use crate::policy::{ConfigError, Policy};
use crate::telemetry::shown::ShownKeys;

#[deprecated(since = "0.1.2", note = "use `Policy::cancel_on` or `Policy::never_cancel`")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnLoss {
    Cancel,
    RunOn,
}

#[doc(hidden)]
impl Policy {
    #[must_use]
    pub const fn largest_result(&self) -> usize {
        self.max_result
    }

    #[deprecated(since = "0.1.2", note = "use `valid`, or handle the error of `EngineBuilder::build`")]
    pub const fn validate(&self) -> Result<(), ConfigError> {
        self.check()
    }

    #[deprecated(since = "0.1.2", note = "use `cancel_on(Loss::Lost)` or `never_cancel`")]
    #[must_use]
    pub const fn on_lost(self, then: OnLoss) -> Self {
        self.cancelling(matches!(self.cancel_on, Some(Loss::Expired)), matches!(then, OnLoss::Cancel))
    }

    #[deprecated(since = "0.1.2", note = "use `cancel_on(Loss::Expired)`")]
    #[must_use]
    pub const fn on_doubt(self, then: OnLoss) -> Self {
        self.cancelling(matches!(then, OnLoss::Cancel), self.cancel_on.is_some() && !self.runs_on_lost)
    }

    const fn cancelling(mut self, on_expired: bool, on_lost: bool) -> Self {
        self.runs_on_lost = on_expired && !on_lost;
        match (on_expired, on_lost) {
            (true, _) => self.cancel_on(Loss::Expired),
            (false, true) => self.cancel_on(Loss::Lost),
            (false, false) => self.never_cancel(),
        }
    }

    #[deprecated(since = "0.1.2", note = "by default, a failed attempt is remembered for the `retention`")]
    #[must_use]
    pub const fn release_retention(mut self, retention: Duration) -> Self {
        self.release_retention = Some(retention);
        self
    }
}

#[doc(hidden)]
impl EngineBuilder {
    #[deprecated(since = "0.1.2", note = "use `store_timeout`")]
    pub fn store_bound(self, timeout: Duration) -> Self {
        self.store_timeout(timeout)
    }

    #[deprecated(since = "0.1.2", note = "use `readable_keys`")]
    pub fn log_keys(mut self, readable: bool) -> Self {
        self.settings.shown_keys = if readable { ShownKeys::Readable } else { ShownKeys::Digested };
        self
    }

    #[deprecated(since = "0.1.2", note = "by default, each process digests keys with a random secret")]
    pub fn log_digest_secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.settings.shown_keys =
            ShownKeys::Keyed(blake3::derive_key("idem 2026-11-30 keys in logs", secret.as_ref()));
        self
    }
}

#[doc(hidden)]
impl Codec {
    #[deprecated(since = "0.1.2", note = "use `encode` or `replayed`")]
    pub fn encode_kept<T: Serialize + DeserializeOwned>(self, value: &T, max: usize) -> Result<Vec<u8>, EncodeError> {
        self.round_trip(value, max).map(|(payload, _)| payload)
    }
}
