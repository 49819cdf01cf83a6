//! Frees a key in every location that has a record of it.

use super::Engine;
use crate::clock;
use crate::error::Error;
use crate::identity::Identity;
use crate::protocol::locate::Finding;
use crate::protocol::{Amend, AmendReply, Amendment, Expected, InspectReply, Inspection};
use crate::record::{Corrupt, Fence};

/// The records of one key. The last one decides its calls.
#[derive(Default)]
pub(crate) struct Records<'a>(Vec<(&'a Engine, Identity, Inspection)>);

impl<'a> Records<'a> {
    /// Adds the record in the store of `engine`, unless it is absent or has a fencing token from `cutoff` on.
    pub(crate) async fn add(
        &mut self,
        engine: &'a Engine,
        identity: Identity,
        cutoff: Option<Fence>,
    ) -> Result<Result<(), Corrupt>, Error> {
        let rank = |known: &Inspection| Finding::of(&InspectReply::Known(*known));
        match engine.inspect_here(&identity).await? {
            InspectReply::Corrupt(corrupt) => return Ok(Err(corrupt)),
            InspectReply::Known(known) if cutoff.is_none_or(|cutoff| known.fence < cutoff) => {
                let at = self.0.partition_point(|(.., other)| rank(other) < rank(&known));
                self.0.insert(at, (engine, identity, known));
            }
            _ => {}
        }
        Ok(Ok(()))
    }

    /// Iterates from the deciding record to those that it hides.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Inspection> {
        self.0.iter().rev().map(|(.., known)| known)
    }

    /// Forgets the records, provided that they have not changed. The deciding one goes last, so that a failure leaves the
    /// key as calls knew it.
    pub(crate) async fn forget(self) -> Result<AmendReply, Error> {
        let mut reply = AmendReply::Absent;
        for (engine, identity, known) in self.0 {
            reply = engine.send_amend(&request(identity, Expected::of(&known))).await?;
            // A retry after a lost reply finds a result deleted.
            if !matches!(reply, AmendReply::Amended(_) | AmendReply::Absent) {
                break;
            }
        }
        Ok(reply)
    }
}

fn request(identity: Identity, expected: Expected) -> Amend {
    // The record keeps its remaining TTL, which outlasts any late write.
    Amend { resets: true, ..Amend::new(identity, expected, Amendment::Forget, clock::proposed_fence(), 1) }
}

impl Engine {
    /// Forgets the record that is as `expected`, and those that it hides in the key's other locations.
    pub(super) async fn forget_expected(&self, identity: &Identity, expected: Expected) -> Result<AmendReply, Error> {
        let (name, mut records) = (identity.shared_name(), Records::default());
        let places = self.places(&name, name.clone(), false);
        for (engine, identity) in self.records_of(identity).into_iter().filter(|_| !self.fallbacks().is_empty()) {
            // Where calls do not look, the same name may belong to another operation.
            let is_used = places
                .iter()
                .any(|place| place.engine.map(Self::id) == Some(engine.id()) && place.name == identity.name());
            if is_used && let Err(corrupt) = records.add(engine, identity, None).await? {
                return Ok(AmendReply::Corrupt(corrupt));
            }
        }
        let is_running = |known| matches!(Expected::of(known), Expected::InFlight(_));
        let position = records.iter().position(|known| Expected::of(known) == expected);
        match position {
            Some(0) if records.iter().skip(1).any(is_running) => Ok(AmendReply::Running),
            Some(0) => records.forget().await,
            // Another record would still decide the next call.
            Some(_) => Ok(AmendReply::Changed),
            None => Ok(self.amend_existing(&mut request(identity.clone(), expected)).await?.0),
        }
    }
}
