//! Checks with the store before a body resumes with an expired lease, because another call may have taken over.
//!
//! The renewer cannot do this. If the process was stopped or its host suspended, the body may be polled first. A lease
//! that expires during an outage is not checked, because that would only make the body miss its own timeouts.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::clock::{Instant, Moment};
use crate::engine::owned::OwnedClaim;
use crate::lease::Loss;

/// A check lasts for this many store timeouts. All the bodies of a process resume together, and its connections may
/// have been closed meanwhile.
const PATIENCE: u32 = 4;
/// The pause between tries is `store_timeout` divided by this.
const PAUSE_DIVISOR: u32 = 32;

/// Decides whether a body may be polled again.
pub(crate) struct Waking<'a> {
    claim: &'a Arc<OwnedClaim>,
    /// The first poll needs no check, because it directly follows the claim.
    is_first_poll: bool,
    check: Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>,
}

impl<'a> Waking<'a> {
    pub(crate) fn new(claim: &'a Arc<OwnedClaim>) -> Self {
        Self { claim, is_first_poll: true, check: None }
    }

    /// Resolves when the body may be polled. Returns whether the store was queried, in which case the caller must check
    /// for a lost lease.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if mem::take(&mut self.is_first_poll) || !self.claim.is_protected() {
            return Poll::Ready(false);
        }
        if self.check.is_none() && !self.claim.lease.expired_while_paused() {
            return Poll::Ready(false);
        }
        let check = self.check.get_or_insert_with(|| Box::pin(check_claim(self.claim)));
        ready!(check.as_mut().poll(cx));
        self.check = None;
        Poll::Ready(true)
    }
}

/// Tries to renew the claim until the store replies, unless it is known to be lost. If no renewal succeeds, the lease
/// is marked as expired.
async fn check_claim(claim: &OwnedClaim) {
    let store = claim.engine.store();
    let give_up_at = Instant::now() + store.timeout() * PATIENCE;
    let mut tries = 0;
    while claim.lease.loss() != Some(Loss::Lost) {
        let reply = claim.renew(store, Moment::now(), store.timeout(), true).await;
        tries += 1;
        // Tries count too, because the time may have passed while the process was stopped again.
        if reply.is_some() || (tries >= PATIENCE && Instant::now() >= give_up_at) {
            break;
        }
        tokio::time::sleep(store.timeout() / PAUSE_DIVISOR).await;
    }
    if claim.lease.expire(Instant::now()) {
        claim.warn_of_expiry();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use crate::clock;
    use crate::protocol::{InspectReply, List, Page, Step, Stored};
    use crate::record::Fence;
    use crate::store::{RecordStore, StoreError};
    use crate::{Attempt, Call, Engine, Error, ErrorKind, Identity, Key, Loss, MemoryStore};

    /// Twice the default lease.
    const SUSPENSION: Duration = Duration::from_mins(1);

    fn job(engine: &Engine) -> Call {
        engine.operation("job").key("k").fingerprint(&())
    }

    async fn fence(engine: &Engine, identity: &Identity) -> Fence {
        match engine.inspect(identity).await {
            Ok(InspectReply::Known(known)) => known.fence,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_is_taken_over_during_a_host_suspension_is_cancelled() {
        let engine = Engine::in_memory();
        let identity = Identity::new("job", None, &Key::of("k").expect("a key"));
        let captured = Cell::new(None::<Attempt>);
        let sleeper = job(&engine).run(async |attempt| {
            captured.set(Some(attempt));
            sleep(Duration::from_millis(10)).await;
            unreachable!("it goes on");
            #[expect(unreachable_code, reason = "says what it returns")]
            Ok::<u32, Error>(1)
        });
        let others = async {
            sleep(Duration::from_millis(5)).await;
            // The in-memory store does not see the simulated suspension, so its lease would not expire. Free the key
            // instead.
            engine
                .amend(&identity, crate::protocol::Expected::InFlight(fence(&engine, &identity).await))
                .forget()
                .await
                .expect("an answer");
            job(&engine).run(async |_| Ok::<u32, Error>(2)).await.expect("it runs");
            clock::suspend(SUSPENSION);
            let attempt = captured.take().expect("it began");
            assert_eq!((attempt.remaining(), attempt.loss()), (Duration::ZERO, Some(Loss::Expired)));
        };
        let (slept, ()) = tokio::join!(sleeper, others);
        assert_eq!(slept.expect_err("cancelled").kind(), ErrorKind::LeaseLost);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_continues_under_a_renewed_lease_after_a_host_suspension() {
        let engine = Engine::in_memory();
        let run = job(&engine).run(async |attempt| {
            clock::suspend(SUSPENSION);
            assert!(attempt.remaining().is_zero());
            tokio::task::yield_now().await;
            Ok::<_, Error>((attempt.remaining(), attempt.loss().is_some()))
        });
        let (remaining, is_lost) = timeout(Duration::from_secs(1), run).await.expect("at once").expect("it runs");
        assert!(remaining > SUSPENSION / 3 && !is_lost, "{remaining:?}");
    }

    /// A store that suspends the host after it has granted the first claim, but before the reply arrives.
    #[derive(Debug, Default)]
    struct SuspendingStore {
        store: MemoryStore,
        has_suspended: AtomicBool,
        is_detected: bool,
    }

    impl RecordStore for SuspendingStore {
        async fn update<R: Send>(
            &self,
            identity: &Identity,
            decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
        ) -> Result<R, StoreError> {
            let reply = self.store.update(identity, decide).await;
            if !self.has_suspended.swap(true, Ordering::Relaxed) {
                clock::suspend(SUSPENSION);
                if self.is_detected {
                    clock::suspended();
                }
            }
            reply
        }

        async fn page(&self, request: &List) -> Result<Page, StoreError> {
            self.store.page(request).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_body_begins_under_a_lease_that_ended_in_a_suspension() {
        for is_detected in [false, true] {
            let engine = Engine::new(SuspendingStore { is_detected, ..SuspendingStore::default() });
            let run = job(&engine).run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.remaining())));
            let (number, remaining) = run.await.expect("claimed anew");
            assert!(number == 1 && remaining > SUSPENSION / 3, "{number} {remaining:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_begins_after_a_suspension_has_all_of_its_lease() {
        let engine = Engine::in_memory();
        let remaining = async || job(&engine).run(async |attempt| Err::<u32, _>(Remaining(attempt.remaining()))).await;
        let Remaining(before) = remaining().await.expect_err("its own");
        clock::suspend(SUSPENSION);
        let Remaining(after) = remaining().await.expect_err("its own");
        assert_eq!(before, after);
    }

    #[derive(Debug, thiserror::Error)]
    #[error("told")]
    struct Remaining(Duration);

    impl From<Error> for Remaining {
        fn from(error: Error) -> Self {
            panic!("{error}")
        }
    }
}
