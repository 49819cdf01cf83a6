//! The records behind provider keys.
//!
//! The keys of one request are numbered, and a *counter* record holds the current number. A *finding* record says that
//! an operator or a job has found that a call's earlier attempts had no side effect.

use serde::{Deserialize, Serialize};

use super::Engine;
use crate::clock;
use crate::codec::Codec;
use crate::error::{Error, Failure};
use crate::identity::Identity;
use crate::key::Key;
use crate::protocol::{Amend, AmendReply, Amendment, Expected, InspectReply};
use crate::record::{Ending, Fence, Kept};
use crate::telemetry::instruments::Instruments;

/// The operation name of counters and findings.
const NAME: &str = "idem.provider_key";

/// The value of a counter or a finding. This format is stored, and therefore frozen.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// The number of the current key. A finding does not use it.
    pub(crate) number: u32,
    /// The fencing token of the latest attempt or finding that advanced `number`, or that of the finding.
    pub(crate) fence: u64,
}

/// Returns the identity of the counter for the keys that start with `base_key`.
pub(crate) fn counter(base_key: &str) -> Identity {
    Identity::new(NAME, None, &Key::of(base_key).expect("a downstream key is not blank"))
}

/// Returns the identity of the finding about the call `identity`.
pub(crate) fn finding(identity: &Identity) -> Identity {
    let key = Key::of(&("finding", identity.downstream_key(NAME)));
    Identity::new(NAME, None, &key.expect("the key is not blank"))
}

/// Returns the key with the given `number` among those that start with `base_key`.
pub(crate) fn numbered_key(base_key: &str, number: u32) -> String {
    if number == 0 { base_key.to_owned() } else { format!("{base_key}-{number}") }
}

/// # Administration: provider keys
impl Engine {
    /// Returns the latest key that [`with_provider_key`](crate::Attempt::with_provider_key) has derived for `identity`
    /// and `label`. If the outcome is unknown, this is the key to search for in the provider's records.
    ///
    /// The result equals [`Identity::downstream_key`] until the key first changes.
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn provider_key(&self, identity: &Identity, label: &str) -> Result<String, Error> {
        let base_key = identity.downstream_key(label);
        let counter = counter(&base_key);
        let instruments = self.instrumentation().for_operation(identity.shared_name());
        let mut number = 0;
        for store in self.stores() {
            let reading = store.read_generation(&counter, &instruments).await;
            let failed = |failure| Error::new(identity.shared_name(), Some(identity.clone()), failure);
            number = number.max(reading.map_err(failed)?.1.number);
        }
        Ok(numbered_key(&base_key, number))
    }

    /// Reads a counter or a finding from this engine's own store.
    pub(crate) async fn read_generation(
        &self,
        identity: &Identity,
        instruments: &Instruments,
    ) -> Result<(Expected, Generation), Failure> {
        let store = self.store();
        let reading = store.request("inspect", 2, store.timeout(), instruments, |store| store.read(identity));
        let reading = reading.await.map_err(Failure::NoAnswer)?;
        let known = match reading.reply {
            InspectReply::Absent => return Ok((Expected::Absent, Generation::default())),
            InspectReply::Known(known) => known,
            InspectReply::Corrupt(corrupt) => return Err(Failure::Corrupt(corrupt)),
        };
        // If an operator has erased the value, numbering restarts as if the record had been lost.
        let kept = reading.record.as_ref().and_then(|record| record.state.kept());
        let generation = kept.and_then(|(_, kept)| Codec::Json.decode(&kept.payload).ok());
        Ok((Expected::of(&known), generation.unwrap_or_default()))
    }

    /// Writes a counter or a finding, and returns the record's fencing token. Returns `None` if the record is no longer
    /// in the `expected` state.
    pub(crate) async fn write_generation(
        &self,
        identity: &Identity,
        expected: Expected,
        generation: Generation,
        ttl: u64,
        instruments: &Instruments,
    ) -> Result<Option<Fence>, Failure> {
        let payload = Codec::Json.encode(&generation, usize::MAX).expect("two integers are serializable");
        let amendment = Amendment::Finished(Ending::Completed, Kept::new(Codec::Json, payload));
        let request = Amend::new(identity.clone(), expected, amendment, clock::proposed_fence(), ttl);
        let store = self.store();
        let reply = store.request("resolve", 2, store.timeout(), instruments, |store| store.amend(&request)).await;
        Ok(match reply.map_err(Failure::NoAnswer)? {
            AmendReply::Amended(fence) => Some(fence),
            _ => None,
        })
    }
}
