//! What a body can see of its own attempt.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::nesting::Nesting;
use crate::engine::owned::OwnedClaim;
use crate::identity::Identity;
use crate::lease::Loss;
use crate::record::Fence;

tokio::task_local! {
    static CURRENT: Attempt;
    static DETACHED_FROM: Option<Nesting>;
}

/// Returns the nesting of the call whose body is running, or that detached this task.
pub(crate) fn enclosing() -> Option<Nesting> {
    let current = CURRENT.try_with(|attempt| attempt.0.nesting.clone());
    current.ok().or_else(|| DETACHED_FROM.try_with(Clone::clone).ok().flatten())
}

/// Keeps `call` nested in the running call when it moves to another task.
pub(crate) fn enclosed<F: Future>(call: F) -> impl Future<Output = F::Output> {
    DETACHED_FROM.scope(enclosing(), call)
}

/// The attempt that a body belongs to. Cheap to clone, and can be taken along into a spawned task.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), idem_core::Error> {
/// let engine = idem_core::Engine::in_memory();
/// engine.operation("mail.welcome").key("user-7").fingerprint(&()).run(async |attempt| {
///     if attempt.is_takeover() {
///         // An earlier attempt crashed: its mail may have been sent.
///     }
///     Ok::<_, idem_core::Error>(())
/// }).await
/// # }
/// ```
#[derive(Clone)]
pub struct Attempt(Arc<OwnedClaim>);

impl Attempt {
    pub(crate) fn new(claim: Arc<OwnedClaim>) -> Self {
        Self(claim)
    }

    /// The attempt of the body that runs now.
    ///
    /// # Panics
    ///
    /// Outside the body of an idempotent operation: in a spawned task, say, which does not inherit it.
    #[must_use]
    pub fn current() -> Self {
        Self::try_current().expect("no attempt: not called from the body of an idempotent operation")
    }

    /// The attempt of the body that runs now, or `None` outside any.
    #[must_use]
    pub fn try_current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// What this attempt is about, to [inspect](crate::Engine::inspect), [resolve](crate::Engine::resolve) or
    /// [forget](crate::Engine::forget) its record later.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.claim.identity
    }

    /// 1 for the first attempt under a key, one more for each later one. After [`Engine::forget`](crate::Engine::forget) the
    /// count begins anew.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.grant.attempt
    }

    /// Whether a claim keeps others out while the body runs. `false` only if the policy lets calls run without a store
    /// ([`OnOutage::RunUnprotected`](crate::OnOutage)) or [without a key](crate::Policy::run_without_key); then the attempt's
    /// number is 0.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.0.is_protected()
    }

    /// A number that rises with each attempt. A downstream store that keeps the highest one it has seen can refuse what a late
    /// attempt sends.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.0.grant.fence
    }

    /// Whether an earlier attempt may have had its effect without anybody knowing: it crashed, its error left the outcome
    /// unknown, or a person freed it. This stays `true` for later attempts, until one completes.
    #[must_use]
    pub fn is_takeover(&self) -> bool {
        self.0.grant.origin.follows_takeover()
    }

    /// How long the lease surely lasts from now on, if it isn't renewed again. Zero if it may be over. In a
    /// [transaction](crate::Call::run_in) there is no lease: then this is years.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.0.lease.remaining()
    }

    /// An idempotency key for a service that the body calls, such as a payment provider. It is the same for every attempt under
    /// this key, in every process, and different for every other key and every other `downstream`: 32 hexadecimal digits that
    /// tell nothing of the key.
    ///
    /// If a body crashed after its effect, it runs again. A service that knows this key then returns the first effect.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), idem_core::Error> {
    /// # let engine = idem_core::Engine::in_memory();
    /// # let (order, cents) = ("order-1", 4200_u64);
    /// # struct Stripe;
    /// # impl Stripe { async fn charge(&self, key: &str, cents: u64) {} }
    /// # let stripe = Stripe;
    /// engine.operation("payments.charge").key(order).fingerprint(&cents).run(async |attempt| {
    ///     stripe.charge(&attempt.downstream_key("stripe"), cents).await;
    ///     Ok::<_, idem_core::Error>(())
    /// }).await
    /// # }
    /// ```
    #[must_use]
    pub fn downstream_key(&self, downstream: &str) -> String {
        let mut digest = blake3::Hasher::new_derive_key("idem 2026-11-30 downstream key");
        digest.update(self.identity().text().as_bytes());
        // In an identity's text there is no control character, so this is where it ends.
        digest.update(b"\0");
        digest.update(downstream.as_bytes());
        digest.finalize().to_hex()[..32].to_owned()
    }

    /// Waits until the lease has expired or is lost: for a body that can stop its work in order. By default a body is cancelled
    /// once another call has taken over, so it only ever sees [`Loss::Expired`] here; see
    /// [`Policy::cancel_on`](crate::Policy::cancel_on).
    ///
    /// # Cancellation
    ///
    /// Safe: call it again, and nothing is missed.
    pub async fn lost(&self) -> Loss {
        let lease = &self.0.lease;
        if !self.is_protected() {
            return lease.lost(Loss::Expired).await;
        }
        loop {
            // Once its call has ended nobody renews the lease, and nobody tells this attempt.
            let told = tokio::time::timeout_at(lease.sure_until(), lease.lost(Loss::Expired)).await;
            if let Some(loss) = told.ok().or_else(|| self.loss()) {
                return loss;
            }
        }
    }

    /// Whether the lease has expired or is lost, as far as is known now.
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        let is_over = || self.is_protected() && self.remaining().is_zero();
        self.0.lease.loss().or_else(|| is_over().then_some(Loss::Expired))
    }

    /// Calls `something` with this attempt as the current one.
    pub(crate) fn enter<T>(&self, something: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), something)
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").field("grant", &self.0.grant).field("lease", &self.0.lease).finish()
    }
}
