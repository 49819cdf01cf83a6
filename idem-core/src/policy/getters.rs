//! Reads the settings of a policy.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{OnConflict, OnOutage, OnUnrecorded, Policy};
use crate::durability::Durability;
use crate::lease::Loss;
use crate::protocol::OnCrash;

macro_rules! getters {
    ($($getter:ident, $setting:ident: $type:ty;)*) => {$(
        #[doc = concat!("Returns the [`", stringify!($setting), "`](Self::", stringify!($setting), ") setting.")]
        #[must_use]
        pub const fn $getter(&self) -> $type {
            self.$setting
        }
    )*};
}

/// # Reading settings
///
/// An inherited setting reads as its default until [`inherit_from`](Self::inherit_from) fills it in.
impl Policy {
    getters! {
        get_lease, lease: Duration;
        get_retention, retention: Duration;
        get_max_result, max_result: usize;
        get_max_run, max_run: Option<Duration>;
        get_max_attempts, max_attempts: Option<NonZeroU32>;
        get_cancel_on, cancel_on: Option<Loss>;
        get_on_crash, on_crash: OnCrash;
        get_on_conflict, on_conflict: OnConflict;
        get_on_outage, on_outage: OnOutage;
        get_on_unrecorded, on_unrecorded: OnUnrecorded;
        get_claim_durability, claim_durability: Durability;
        get_result_durability, result_durability: Durability;
    }

    /// Returns whether [`at_most_once`](Self::at_most_once) is set.
    #[must_use]
    pub const fn get_at_most_once(&self) -> bool {
        self.is_at_most_once
    }

    /// Returns whether [`run_without_key`](Self::run_without_key) is set.
    #[must_use]
    pub const fn get_run_without_key(&self) -> bool {
        self.runs_without_key
    }

    /// Returns the [`compress_above`](Self::compress_above) setting, or `None` if compression is off.
    #[cfg(feature = "compression")]
    #[must_use]
    pub const fn get_compress_above(&self) -> Option<usize> {
        if self.compress_above == usize::MAX { None } else { Some(self.compress_above) }
    }
}
