//! Derives an idempotency key for a payment provider. The key changes after a decline.
//!
//! The key's counter advances only when the provider declines a request or a lookup finds nothing, never because of the
//! state of the call's own record. If the counter is lost, numbering restarts.

use std::sync::atomic::Ordering;

use super::attempt::Attempt;
use crate::engine::provider_keys::{Generation, Route, counter, finding, numbered_key};
use crate::error::{Error, Failure};
use crate::identity::Identity;
use crate::protocol::{UNKNOWN_TTL, Written};
use crate::record::{Fence, Origin};
use crate::store::StoreError;

/// A few tries suffice, because a write conflicts only with a superseded attempt or a concurrent request under the same
/// label.
const MAX_TRIES: usize = 3;

impl Attempt {
    /// Sends a request with an idempotency key that stays the same while a payment is in doubt, and changes after a
    /// decline.
    ///
    /// Payment providers repeat their first reply to a key, even a decline, and refuse the key with different
    /// parameters. With [`downstream_key`](Self::downstream_key), a declined order could therefore never be paid. The
    /// key that `request` receives changes in two cases:
    ///
    /// - `is_declined` selects the error of `request`.
    /// - A [`recover`](crate::Call::recover) lookup has found nothing, or an attempt was resolved as
    ///   [`rejected`](crate::Resolving::rejected). This changes the keys of all labels, so the lookup must cover every
    ///   request that the body sends this way. It must not be a search that can lag behind those requests.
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
    /// Select every final refusal that the provider repeats for a key, and nothing else. Such a reply proves that no
    /// request with this key has succeeded. **Don't select a connection error**, even one that you
    /// [`reject`](crate::Errors::reject): this request was not sent, but an earlier one with the same key may have
    /// charged the card. For the same reason, don't select the provider's complaint that a key is in use or had
    /// different parameters.
    ///
    /// # Labels
    ///
    /// Give each request of a body its own `label`. If several deployments share an account at the provider, put the
    /// deployment in the label too, because their orders may have equal keys.
    ///
    /// The first key is `downstream_key(label)`, so you can switch from that method in a rolling deploy. **Never change
    /// a label that is in use**, because a request in doubt would get a second key. Later keys append `-1`, `-2` and so
    /// on. Inside `recover`, `request` receives the key of the attempt in question.
    ///
    /// # Storage
    ///
    /// This method reads the store twice. After the key first changes, it also writes a record of the operation
    /// `idem.provider_key`, which holds only a counter and outlives the call's own record. Neither `run_again` nor
    /// [`forget`](crate::Call::forget) changes the key, and an [unprotected](Self::is_protected) attempt always gets
    /// the first one. During a [move](crate::Fallback), it reads every store of the call and continues from the highest
    /// counter. Fencing tokens from different stores are ordered only as well as the hosts' clocks agree. If those are
    /// minutes apart during a move, the key may therefore stay the same after `rejected`.
    ///
    /// If the store loses the counter, the key reverts to the first one. If the provider has seen that key, it repeats
    /// its reply and refuses other cards until the key expires. If it has not, as after an empty lookup, it charges
    /// again. The claim's [durability level](crate::Policy::claim_durability) also protects the counter. No level
    /// protects the finding of `rejected`. If that is lost before an attempt has read it, the key does not change.
    ///
    /// # Errors
    ///
    /// Returns the error of `request`, or a [`Store`](crate::ErrorKind::Store) error if the key cannot be read or
    /// changed. If the key cannot be changed after a decline, the `Store` error is returned instead of the decline, so
    /// that the client retries its request instead of sending another card under the old key. A custom store must
    /// implement `read` and `amend`.
    ///
    /// Such an error is the body's own, so under `at_most_once` it blocks the key. The store requests therefore go
    /// ahead of new calls, up to 256 for each body. They are retried for three times `store_timeout` during an outage,
    /// and for up to 30 times while an overloaded store makes progress. A call in a
    /// [transaction](crate::Call::run_in) neither waits nor retries.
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
        let base_key = self.downstream_key(label);
        if !self.is_protected() {
            return request(base_key).await;
        }
        let failed = |failure| Error::about(self.identity(), failure);
        // Advancing stores the finding's fencing token, so each finding advances the key only once.
        let finding_fence = Box::pin(self.latest_finding()).await.map_err(failed)?;
        let used = Box::pin(self.advance(&base_key, finding_fence, None)).await.map_err(failed)?;
        let error = match request(numbered_key(&base_key, used)).await {
            Err(error) => error,
            success => return success,
        };
        if is_declined(&error) {
            Box::pin(self.advance(&base_key, finding_fence, Some(used))).await.map_err(failed)?;
        }
        Err(error)
    }

    /// Returns the fencing token of the latest finding that earlier attempts had no side effect, or 0 if none applies.
    async fn latest_finding(&self) -> Result<u64, Failure> {
        let claim = &self.0;
        if claim.found_nothing.load(Ordering::Relaxed) {
            return Ok(self.fence().get());
        }
        // `recover` needs the key that was last sent, even if a rejection has stored a finding and was then undone.
        if claim.grant.origin == Origin::Recovering {
            return Ok(0);
        }
        let finding = finding(claim.continues.as_deref().unwrap_or(self.identity()));
        let (_, own) = claim.engine.read_generation(&finding, self.route(), &claim.instruments).await?;
        Ok(own.fence.max(self.highest_elsewhere(&finding).await?.fence))
    }

    /// Returns the number of the current key. First advances it if it is older than the finding `finding_fence`, or if
    /// it is the `declined` one.
    async fn advance(&self, base_key: &str, finding_fence: u64, declined: Option<u32>) -> Result<u32, Failure> {
        let claim = &self.0;
        let counter = counter(base_key);
        let route = self.route();
        // The TTL of the call's record restarts when the attempt ends, and the counter must still outlive it.
        let ttl = claim.request.ttl + UNKNOWN_TTL;
        let elsewhere = self.highest_elsewhere(&counter).await?;
        for _ in 0..MAX_TRIES {
            let (expected, own) = claim.engine.read_generation(&counter, route, &claim.instruments).await?;
            let highest = own.max(elsewhere);
            // Release 0.1.6 restarts the numbering in each store, so the key in doubt may have a lower number.
            let is_own_in_doubt = self.may_repeat() && own.fence > highest.fence;
            let mut generation = if is_own_in_doubt { own } else { highest };
            if generation.fence < finding_fence || declined == Some(generation.number) {
                let fence = generation.fence.max(finding_fence).max(self.fence().get());
                generation = Generation { number: highest.number.saturating_add(1), fence };
            }
            if generation.number == 0 {
                return Ok(0);
            }
            // The number is written even if it is unchanged, to extend the counter's TTL.
            let written = claim.engine.write_generation(&counter, expected, generation, ttl, route, &claim.instruments);
            if let Some(fence) = written.await? {
                self.confirm_counter(&counter, fence).await?;
                return Ok(generation.number);
            }
        }
        Err(Failure::NoAnswer(StoreError::Unavailable("other requests keep changing the provider's key".into())))
    }

    /// Returns the highest value of a counter or a finding in the other stores of a migration.
    async fn highest_elsewhere(&self, identity: &Identity) -> Result<Generation, Failure> {
        let mut highest = Generation::default();
        for store in &self.0.other_stores {
            match store.read_generation(identity, self.route(), &self.0.instruments).await {
                Ok((_, generation)) => highest = highest.max(generation),
                // The store has replied to the call's lookup, so it only lacks `read`, and cannot hold provider keys.
                Err(Failure::NoAnswer(StoreError::Config(_))) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(highest)
    }

    /// Waits until the counter is as durable as the claim. A call in a transaction has no durability level.
    async fn confirm_counter(&self, counter: &Identity, fence: Fence) -> Result<(), Failure> {
        let claim = &self.0;
        let write = (counter, fence, Written::Result);
        let confirm = |_| claim.engine.confirm("resolve", write, claim.policy.claim_durability, &claim.instruments);
        claim.engine.retry(confirm).await.map(drop)
    }

    fn route(&self) -> Route {
        if self.0.in_tx { Route::Direct } else { Route::Admitted(self.0.next_priority()) }
    }
}
