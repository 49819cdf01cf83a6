//! Names that release 0.1.0 exported from `store`. Defining them in the crate's `compat` module would create an import
//! cycle.

#![allow(deprecated, reason = "the derives refer to the deprecated type")]

use crate::protocol;

// Re-exports instead of deprecated aliases, so that glob imports of both `store` and `protocol` stay unambiguous.
pub use crate::protocol::{
    Claim, ClaimReply, Complete, CompleteReply, Cursor, GivenUp, Grant, InspectReply, Inspection, OnCrash, Page,
    Release, ReleaseReply, Renew, RenewReply, Replay,
};

#[deprecated(since = "0.1.2", note = "use `protocol::Resolve`")]
pub type Settle = protocol::Resolve;
#[deprecated(since = "0.1.2", note = "use `protocol::ResolveReply`")]
pub type SettleReply = protocol::ResolveReply;
#[deprecated(since = "0.1.2", note = "use `protocol::Resolution`")]
pub type Settlement = protocol::Resolution;
#[deprecated(since = "0.1.2", note = "use `protocol::Status`")]
pub type Standing = protocol::Status;
#[deprecated(since = "0.1.2", note = "use `protocol::List`")]
pub type Survey = protocol::List;

#[deprecated(since = "0.1.2", note = "use `Engine::unresolved`, which returns pairs")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub text: String,
    pub reply: InspectReply,
}
