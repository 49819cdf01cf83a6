//! Reads the settings of a policy.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{
    Cancel, DEFAULT_CANCEL, DEFAULT_LEASE, DEFAULT_MAX_RESULT, DEFAULT_RETENTION, OnConflict, OnOutage, OnUnrecorded,
    Policy,
};
use crate::codec::SizeLimit;
use crate::durability::Durability;
use crate::lease::Loss;
use crate::protocol::OnCrash;

macro_rules! getters {
    ($($getter:ident, $setting:ident: $type:ty $(= $default:expr)?;)*) => {$(
        #[doc = concat!("Returns the [`", stringify!($setting), "`](Self::", stringify!($setting), ") setting.")]
        #[must_use]
        pub const fn $getter(&self) -> $type {
            let value = self.$setting;
            $(let value = unwrap_or(value, $default);)?
            value
        }
    )*};
}

/// # Reading settings
///
/// An inherited setting reads as its default until [`inherit_from`](Self::inherit_from) fills it in.
impl Policy {
    getters! {
        get_lease, lease: Duration = DEFAULT_LEASE;
        get_retention, retention: Duration = DEFAULT_RETENTION;
        get_max_run, max_run: Option<Duration>;
        get_max_attempts, max_attempts: Option<NonZeroU32>;
        get_on_crash, on_crash: OnCrash = OnCrash::Rerun;
        get_on_conflict, on_conflict: OnConflict = OnConflict::Refuse;
        get_on_outage, on_outage: OnOutage = OnOutage::Refuse;
        get_on_unrecorded, on_unrecorded: OnUnrecorded = OnUnrecorded::Return;
        get_claim_durability, claim_durability: Durability = Durability::Acknowledged;
        get_result_durability, result_durability: Durability = Durability::Acknowledged;
    }

    /// Returns the limits on a result in a store that holds up to `max_payload` bytes.
    pub(crate) const fn size_limit(&self, max_payload: usize) -> SizeLimit {
        SizeLimit {
            max_result: self.get_max_result(),
            max_payload,
            #[cfg(feature = "compression")]
            has_threshold: self.get_compress_above().is_some(),
        }
    }

    /// Returns the [`max_result`](Self::max_result) setting, or 0 if results are [discarded](Self::discard_result).
    #[must_use]
    pub const fn get_max_result(&self) -> usize {
        if self.is_discarding { 0 } else { unwrap_or(self.max_result, DEFAULT_MAX_RESULT) }
    }

    /// Returns the [`cancel_on`](Self::cancel_on) setting, or `None` after [`never_cancel`](Self::never_cancel).
    #[must_use]
    pub const fn get_cancel_on(&self) -> Option<Loss> {
        match unwrap_or(self.cancel, DEFAULT_CANCEL) {
            Cancel::On(loss) => Some(loss),
            Cancel::Never => None,
        }
    }

    /// Returns whether [`at_most_once`](Self::at_most_once) is set.
    #[must_use]
    pub const fn get_at_most_once(&self) -> bool {
        unwrap_or(self.is_at_most_once, false)
    }

    /// Returns whether [`expire_unresolved`](Self::expire_unresolved) is set.
    #[must_use]
    pub const fn get_expire_unresolved(&self) -> bool {
        self.expires_unresolved
    }

    /// Returns whether [`run_without_key`](Self::run_without_key) is set.
    #[must_use]
    pub const fn get_run_without_key(&self) -> bool {
        unwrap_or(self.runs_without_key, false)
    }

    /// Returns the [`compress_above`](Self::compress_above) setting, or `None` if compression is off.
    #[cfg(feature = "compression")]
    #[must_use]
    pub const fn get_compress_above(&self) -> Option<usize> {
        if matches!(self.compress_above, Some(usize::MAX)) { None } else { self.compress_above }
    }
}

/// `Option::unwrap_or` cannot be used in a `const fn` yet.
const fn unwrap_or<T: Copy>(value: Option<T>, default: T) -> T {
    if let Some(value) = value { value } else { default }
}
