//! Calls whose claim can be withdrawn while their body runs, for nested HTTP layers. Not public API.

use std::fmt;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use tokio::sync::SetOnce;

use super::attempt::Attempt;
use super::run::Run;
use super::shape::Storage;
use super::{Call, Operation};
use crate::error::Error;
use crate::key::Key;
use crate::protocol::GivenUp;
use crate::returns::Returns;

/// A call whose body may run. Dropping it withdraws the claim.
#[must_use]
pub struct Claimed(Box<Run>);

/// Lets a body withdraw its claim before it has any side effect.
#[derive(Debug, Default)]
pub struct Withdrawal {
    is_requested: AtomicBool,
    call: AtomicWaker,
    /// Set once the call has withdrawn its claim or has ended.
    settled: SetOnce<()>,
}

impl Withdrawal {
    /// Asks the call to withdraw its claim. The body continues, but its result is not recorded.
    pub fn request(&self) {
        self.is_requested.store(true, Ordering::Release);
        self.call.wake();
    }

    /// Like [`request`](Self::request), but also waits for the withdrawal.
    pub async fn complete(&self) {
        self.request();
        self.settled.wait().await;
    }

    fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::Acquire)
    }
}

impl Claimed {
    /// Returns the attempt that the body runs as.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        Attempt::new(Arc::clone(&self.0.claim))
    }

    /// Runs `body`, and records its result unless `withdrawal` is requested. A shutdown waits for the body in either
    /// case.
    pub async fn run<R, E>(
        self,
        returns: &Returns<R, E>,
        mut body: Pin<&mut impl Future<Output = R>>,
        withdrawal: &Withdrawal,
    ) -> R {
        let mut run = self.0;
        // Wakes the tasks that wait for a withdrawal, even if the call is dropped.
        let settle = DropGuard::new(&withdrawal.settled, |settled| _ = settled.set(()));
        let attempt = run.begin();
        let until_requested = poll_fn(|cx| match body.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => {
                withdrawal.call.register(cx.waker());
                if withdrawal.is_requested() { Poll::Ready(None) } else { Poll::Pending }
            }
        });
        let result = match run.until_lost(pin!(until_requested)).await.transpose() {
            Some(Ok(result)) if withdrawal.is_requested() => Some(result),
            Some(Ok(reply)) => return run.record(returns, reply).await,
            Some(Err(loss)) => return returns.refuse(run.lost(loss)),
            None => None,
        };
        run.span.end("rejected");
        // The claim's TTL may be long enough for an operator to resolve an unknown outcome. A withdrawn claim cannot
        // have one, so its record gets the TTL of an ordinary release.
        let ttl = run.claim.release(GivenUp::Rejected).ttl;
        Box::pin(run.withdraw(Some(ttl))).await;
        drop(settle);
        match result {
            Some(result) => result,
            None => poll_fn(|cx| attempt.enter(|| body.as_mut().poll(cx))).await,
        }
    }
}

impl fmt::Debug for Claimed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Claimed")
    }
}

impl Call {
    /// Claims the key. `Err` is the call's result, such as a replay.
    #[doc(hidden)]
    pub fn claim<R, E>(self, returns: &Returns<R, E>) -> impl Future<Output = Result<Claimed, R>> {
        let claiming = self.begin(returns);
        async move { claiming.await.map(Claimed).map_err(|early| early.into_reply(returns)) }
    }

    /// Returns whether any of the call's locations has a record, without claiming.
    #[doc(hidden)]
    pub async fn has_record(mut self) -> Result<bool, Error> {
        // This makes the call list its locations even if it has only one.
        self.earlier.get_or_insert_default();
        Box::pin(self.validate(false, Storage::Store)?.has_record()).await
    }
}

impl Operation {
    /// Returns the scope, unless there is no valid one.
    #[doc(hidden)]
    #[must_use]
    pub fn scope_key(&self) -> Option<&Key> {
        self.scope.as_ref()?.as_ref().ok()
    }
}
