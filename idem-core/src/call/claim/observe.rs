//! Reports a claim to the engine's observer.

use super::{Claiming, Decision};
use crate::call::locations::Location;
use crate::error::Failure;
use crate::observer::{Address, Written};

impl Claiming {
    /// Notes which records the call accepts, and which one it has claimed.
    pub(super) fn observe(&self, decision: &Result<Decision, Failure>) {
        let Some(observation) = &self.span.observation else { return };
        let mut fingerprints = self.former_fingerprints();
        fingerprints.push(self.claim.fingerprint);

        let mut call = observation.call();
        call.fingerprints = fingerprints;
        call.addresses = match &self.locations {
            Some(locations) => locations.all.iter().filter_map(|location| self.address_of(location)).collect(),
            None => vec![Address { identity: self.claim.identity.clone(), in_tx: self.in_tx }],
        };
        call.has_found_record = match decision {
            Ok(Decision::Acquired(_, grant, _)) => grant.attempt > 1,
            Ok(Decision::Replay { .. })
            | Err(
                Failure::Mismatch
                | Failure::InFlight { .. }
                | Failure::Settling { .. }
                | Failure::UnknownOutcome { .. }
                | Failure::Exhausted,
            ) => true,
            _ => false,
        };
        if let Ok(Decision::Acquired(guarded, ..)) = decision {
            let address = Address { identity: guarded.claim.identity.clone(), in_tx: self.in_tx };
            call.written = Some(Written { address, fingerprint: guarded.claim.fingerprint, result: None });
        }
    }

    /// Returns the address of `location`, unless the call could miss a recent record with that address.
    fn address_of(&self, location: &Location) -> Option<Address> {
        // A call with `tx` also reads the old store of a move. Only `before_tx` says that its records are all there.
        if let Some(store) = location.engine.as_ref().filter(|_| self.in_tx) {
            let mut before_tx = self.engine.fallbacks().iter().filter(|source| source.rule.before_tx);
            before_tx.find(|source| source.engine.as_ref().unwrap_or(&self.engine).id() == store.id())?;
        }
        let address = Address { identity: location.identity.clone(), in_tx: location.engine.is_none() };
        location.cutoff.is_none().then_some(address)
    }
}
