//! Derives an idempotency key for a payment provider. The key changes after a decline.
//!
//! The keys of one payment are numbered. A separate record in the store, the companion record, holds the current number. The
//! number advances only when the provider declines a request or `recover` finds nothing, never because of the state of the
//! call's own record. If the companion record is lost, numbering restarts, and the provider replays its response to each used
//! key.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::attempt::Attempt;
use crate::clock;
use crate::codec::Codec;
use crate::error::{Error, Failure};
use crate::identity::Identity;
use crate::key::Key;
use crate::protocol::{Amend, AmendReply, Amendment, Expected, InspectReply, UNKNOWN_TTL, Written};
use crate::record::{Ending, Kept};
use crate::store::StoreError;

/// The operation name of companion records.
const NAME: &str = "idem.provider_key";
/// A few tries suffice, because a write conflicts only with a superseded attempt or a concurrent request under the same label.
const MAX_TRIES: usize = 3;

/// The value of a companion record. This format is stored, and therefore frozen.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Generation {
    number: u32,
    /// The fencing token of the latest attempt that advanced `number`.
    fence: u64,
}

impl Attempt {
    /// Sends a request with an idempotency key that stays the same while a payment is in doubt, and changes after a decline.
    ///
    /// Payment providers repeat their first reply to a key, even a decline, and refuse the key with different parameters. With
    /// [`downstream_key`](Self::downstream_key), a declined order could therefore never be paid. The key that `request` receives
    /// changes in two cases:
    ///
    /// - `is_declined` selects the error of `request`.
    /// - A [`recover`](crate::Call::recover) lookup has found nothing. This changes the keys of all labels, so the lookup must
    ///   cover every request that the body sends this way.
    ///
    /// After a crash, a timeout or any other error, the next attempt gets the same key, in every process.
    ///
    /// ```
    /// use idem::Attempt;
    ///
    /// #[derive(Debug, PartialEq, thiserror::Error)]
    /// enum PayError {
    ///     #[error("the card was declined")]
    ///     Declined,
    ///     #[error(transparent)]
    ///     Idem(#[from] idem::Error),
    /// }
    ///
    /// async fn charge(attempt: &Attempt, card: &str) -> Result<String, PayError> {
    ///     let request = |key| send_charge(key, card);
    ///     attempt.with_provider_key("production/charge", request, |error| *error == PayError::Declined).await
    /// }
    /// # async fn send_charge(key: String, card: &str) -> Result<String, PayError> { Ok(key) }
    /// ```
    ///
    /// # Selecting declines
    ///
    /// Select every final refusal that the provider repeats for a key, and nothing else. Such a reply proves that no request with
    /// this key has succeeded. **Don't select a connection error**, even one that you [`reject`](crate::Errors::reject): this request
    /// was not sent, but an earlier one with the same key may have charged the card. For the same reason, don't select the provider's
    /// complaint that a key is in use or had different parameters.
    ///
    /// # Labels
    ///
    /// Give each request of a body its own `label`. If several deployments share an account at the provider, put the deployment in
    /// the label too, because their orders may have equal keys.
    ///
    /// The first key is `downstream_key(label)`, so you can switch from that method in a rolling deploy. Later keys append `-1`, `-2`
    /// and so on. Inside `recover`, `request` receives the key of the attempt in question.
    ///
    /// # Storage
    ///
    /// This method reads the store once. After the key first changes, it also writes a record of the operation
    /// `idem.provider_key`, which holds only a counter and outlives the call's own record. If the store loses the counter,
    /// the key reverts to an earlier one, whose reply the provider repeats. [`forget`](crate::Call::forget) does not change
    /// the key, and an [unprotected](Self::is_protected) attempt always gets the first key.
    ///
    /// # Errors
    ///
    /// Returns the error of `request`, or a [`Store`](crate::ErrorKind::Store) error if the key cannot be read or changed. If the
    /// key cannot be changed after a decline, the `Store` error is returned instead of the decline, so that the client retries
    /// its request instead of sending another card under the old key. A custom store must implement `read` and `amend`.
    pub async fn with_provider_key<T, E, F>(
        &self,
        label: &str,
        request: impl FnOnce(String) -> F,
        is_declined: impl FnOnce(&E) -> bool,
    ) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let first = self.downstream_key(label);
        if !self.is_protected() {
            return request(first).await;
        }
        // If `recover` found nothing, advance the key. Advancing stores this attempt's fencing token, so the comparison
        // prevents a second advance if the body calls this method again.
        let found_nothing = self.0.found_nothing.load(Ordering::Relaxed);
        let used = self.advance(&first, &|current| found_nothing && current.fence < self.fence().get()).await?;
        let error = match request(if used == 0 { first.clone() } else { format!("{first}-{used}") }).await {
            Err(error) => error,
            success => return success,
        };
        if is_declined(&error) {
            self.advance(&first, &|current| current.number == used).await?;
        }
        Err(error)
    }

    /// Returns the number of the current key, after advancing it if it `is_spent`.
    async fn advance(&self, first: &str, is_spent: &(dyn Fn(Generation) -> bool + Sync)) -> Result<u32, Error> {
        let companion = Identity::new(NAME, None, &Key::of(first).expect("a downstream key is not blank"));
        let advancing = async {
            for _ in 0..MAX_TRIES {
                let (expected, mut generation) = self.read_generation(&companion).await?;
                if is_spent(generation) {
                    let (number, fence) =
                        (generation.number.saturating_add(1), generation.fence.max(self.fence().get()));
                    generation = Generation { number, fence };
                }
                // The number is written even if it is unchanged, to extend the companion record's TTL.
                if generation.number == 0 || self.write_generation(&companion, expected, generation).await? {
                    return Ok(generation.number);
                }
            }
            Err(Failure::NoAnswer(StoreError::Unavailable("other requests keep changing the provider's key".into())))
        };
        let failed = |failure| Error::new(self.identity().shared_name(), Some(self.identity().clone()), failure);
        Box::pin(advancing).await.map_err(failed)
    }

    async fn read_generation(&self, companion: &Identity) -> Result<(Expected, Generation), Failure> {
        let store = self.0.engine.store();
        let reading = store.ask("inspect", 2, store.timeout(), &self.0.instruments, |store| store.read(companion));
        let reading = reading.await.map_err(Failure::NoAnswer)?;
        let known = match reading.reply {
            InspectReply::Absent => return Ok((Expected::Absent, Generation::default())),
            InspectReply::Known(known) => known,
            InspectReply::Corrupt(corrupt) => return Err(Failure::Corrupt(corrupt)),
        };
        // If an operator has erased the value, numbering restarts as if the companion record had been lost.
        let kept = reading.record.as_ref().and_then(|record| record.state.kept());
        let generation = kept.and_then(|(_, kept)| Codec::Json.decode(&kept.payload).ok());
        Ok((Expected::of(&known), generation.unwrap_or_default()))
    }

    /// Writes the companion record. Returns `false` if it is no longer in the `expected` state.
    async fn write_generation(
        &self,
        companion: &Identity,
        expected: Expected,
        generation: Generation,
    ) -> Result<bool, Failure> {
        let (claim, store) = (&self.0, self.0.engine.store());
        let payload = Codec::Json.encode(&generation, usize::MAX).expect("two integers are serializable");
        let amendment = Amendment::Finished(Ending::Completed, Kept::new(Codec::Json, payload));
        // The TTL of the call's record restarts when the attempt ends, and the companion record must still outlive it.
        let ttl = claim.claim.ttl + UNKNOWN_TTL;
        let request = Amend::new(companion.clone(), expected, amendment, clock::proposed_fence(), ttl);
        let reply = store.ask("resolve", 2, store.timeout(), &claim.instruments, |store| store.amend(&request)).await;
        let AmendReply::Amended(fence) = reply.map_err(Failure::NoAnswer)? else { return Ok(false) };
        let write = (companion, fence, Written::Result);
        claim.engine.confirm("resolve", write, claim.policy.claim_durability, &claim.instruments).await?;
        Ok(true)
    }
}
