//! The input and output of one decision of the server.

use std::hash::{Hash, Hasher};

use idem_core::protocol::OnCrash;

use crate::network::Command;
use crate::record::Rec;
use crate::replies::Reply;

/// Everything that a decision depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) record: Rec,
    pub(crate) command: Command,
    pub(crate) from: u8,
    pub(crate) restore: bool,
    pub(crate) choice: u8,
    /// The grant's fencing token, attempt and origin. For a claim, `fence` is the proposed token. For an operator's
    /// request, `fence` and `attempt` are the token and the status that the operator saw.
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    pub(crate) origin: u8,
    /// The crash policy and the attempt limit, which only a claim uses.
    pub(crate) policy: OnCrash,
    pub(crate) limit: u8,
    /// Whether the server lacks the memory to write a released record.
    pub(crate) is_cramped: bool,
}

impl Hash for Query {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { record, command, from, restore, choice, fence, attempt, origin, policy, limit, is_cramped } = *self;
        record.hash(hasher);
        let flags = choice << 4 | u8::from(restore) << 1 | u8::from(is_cramped);
        let word = [command as u8, from, flags, fence, attempt, origin, policy as u8, limit];
        hasher.write_u64(u64::from_le_bytes(word));
    }
}

/// The reply and the resulting record, or `None` if the server refuses the request.
pub(crate) type Decision = Option<(Reply, Rec)>;
