//! Deprecated names from earlier releases, kept so that existing programs still compile. Nothing else in the crate uses
//! them.

#![allow(
    deprecated,
    non_upper_case_globals,
    reason = "old names refer to each other, and variants return as constants"
)]

mod calls;
mod forget;
mod settings;
mod settle;

use crate::error::ErrorKind;
use crate::lease::Loss;
use crate::policy::ConfigError;
use crate::protocol::{Complete, GivenUp, ReleaseReply, RenewReply, Replay, Resolution, ResolveReply, Status};
use crate::record::{Ending, Kept, Origin, Owner, Record, State};

pub use self::calls::{Seen, attempt, observe};
pub use self::settings::OnLoss;
pub use self::settle::Settling;
pub use crate::outcome::Keepable as KeepableError;
pub use crate::store::compat::{Inspection, Standing};

#[deprecated(since = "0.1.2", note = "use `call::Operation`")]
pub type Named = crate::call::Operation;

/// Restores renamed unit variants as associated constants, which work in expressions and patterns.
macro_rules! renamed_variants {
    ($($type:ident::$old:ident = $new:ident, $note:literal;)*) => {$(
        #[doc(hidden)]
        impl $type {
            #[deprecated(since = "0.1.2", note = $note)]
            pub const $old: Self = Self::$new;
        }
    )*};
}

renamed_variants! {
    ConfigError::MaxRunTooLong = MaxRun, "use `MaxRun`";
    ConfigError::NothingToAsk = NoRecover, "use `NoRecover`";
    ConfigError::StoreBound = StoreTimeout, "use `StoreTimeout`";
    ConfigError::WaitTooLong = Wait, "use `Wait`";
    ErrorKind::Uncertain = UnknownOutcome, "use `UnknownOutcome`";
    GivenUp::Held = Unknown, "use `Unknown`";
    Loss::Doubtful = Expired, "use `Expired`";
    Origin::Doubt = Recovering, "use `Recovering`";
    Origin::First = Fresh, "use `Fresh`";
    ReleaseReply::Uncertain = Unknown, "use `Unknown`";
    RenewReply::Reasserted = Restored, "use `Restored`";
    RenewReply::Uncertain = Unknown, "use `Unknown`";
    ResolveReply::Live = Running, "use `Running`";
    ResolveReply::Settled = Resolved, "use `Resolved`";
    Status::Abandoned = Crashed, "use `Crashed`";
    Status::Uncertain = Unknown, "use `Unknown`";
}

#[doc(hidden)]
impl Inspection {
    #[deprecated(since = "0.1.2", note = "use `is_unresolved`")]
    #[must_use]
    pub const fn is_unsettled(&self) -> bool {
        self.is_unresolved()
    }
}

#[doc(hidden)]
impl Complete {
    #[deprecated(since = "0.1.2", note = "use `finished`")]
    #[must_use]
    pub fn settled(&self) -> Record {
        self.finished()
    }
}

#[doc(hidden)]
impl Replay {
    #[deprecated(since = "0.1.2", note = "use `ClaimReply::of_finished`")]
    #[must_use]
    pub fn of(record: &Record) -> Option<Self> {
        let (ending, kept) = record.state.kept()?;
        Some(Self { fence: record.fence, attempt: record.attempt, ending, kept: kept.clone() })
    }
}

#[doc(hidden)]
impl Resolution {
    #[deprecated(since = "0.1.2", note = "match on `Resolution::Finished`")]
    #[must_use]
    pub fn state(&self) -> Option<State> {
        let Self::Finished(ending, kept) = self else { return None };
        Some(State::finished(*ending, kept.clone()))
    }
}

#[doc(hidden)]
impl State {
    #[deprecated(since = "0.1.2", note = "use `finished`")]
    #[must_use]
    pub const fn settled(ending: Ending, kept: Kept) -> Self {
        Self::finished(ending, kept)
    }

    #[deprecated(since = "0.1.2", note = "use `owner`")]
    #[must_use]
    pub const fn claimed(&self) -> Option<&Owner> {
        self.owner()
    }
}

#[doc(hidden)]
impl Origin {
    #[deprecated(since = "0.1.2", note = "compare with `Origin::Recovering`")]
    #[must_use]
    pub const fn is_doubt(self) -> bool {
        matches!(self, Self::Recovering)
    }
}

#[cfg(feature = "conformance")]
#[doc(hidden)]
impl crate::conformance::Intent {
    #[deprecated(since = "0.1.2", note = "use `resolve`")]
    #[must_use]
    pub fn settle(&self, fence: crate::record::Fence, resolution: Resolution) -> crate::protocol::Resolve {
        self.resolve(fence, resolution)
    }
}
