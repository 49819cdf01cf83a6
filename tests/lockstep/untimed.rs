//! Separates the durations from a reply, because time passes between reading the record and running the step.

use std::fmt::Debug;
use std::time::Duration;

use idem::store::protocol::{
    AmendReply, ClaimReply, CompleteReply, InspectReply, ReleaseReply, RenewReply, ResolveReply, Status,
};

pub(crate) trait Untimed: Debug + PartialEq + Sized {
    /// Returns the reply with its durations set to zero, together with their original values.
    fn untimed(self) -> (Self, Vec<Duration>) {
        (self, Vec::new())
    }

    /// Returns a one-word name for the reply.
    fn word(&self) -> String {
        let text = format!("{self:?}");
        text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
    }
}

impl Untimed for ClaimReply {
    fn untimed(self) -> (Self, Vec<Duration>) {
        match self {
            Self::InFlight { left } => (Self::InFlight { left: Duration::ZERO }, vec![left]),
            Self::Settling { left } => (Self::Settling { left: Duration::ZERO }, vec![left]),
            other => (other, Vec::new()),
        }
    }
}

impl Untimed for InspectReply {
    fn untimed(self) -> (Self, Vec<Duration>) {
        let Self::Known(mut known) = self else { return (self, Vec::new()) };
        let mut times = Vec::new();
        times.extend(known.expires_in.as_mut().map(std::mem::take));
        if let Status::InFlight { left } = &mut known.status {
            times.push(std::mem::take(left));
        }
        (Self::Known(known), times)
    }

    fn word(&self) -> String {
        match self {
            Self::Known(known) => {
                let text = format!("{:?}", known.status);
                text.split(' ').next().unwrap_or_default().to_owned()
            }
            other => format!("{other:?}").split('(').next().unwrap_or_default().to_owned(),
        }
    }
}

impl Untimed for RenewReply {}
impl Untimed for CompleteReply {}
impl Untimed for ReleaseReply {}
impl Untimed for ResolveReply {}
impl Untimed for AmendReply {}
