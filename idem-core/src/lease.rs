//! How long an owner can count on its claim.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::clock::{self, Instant, Moment};

/// How long an owner is sure of its claim, and whether it has been told otherwise.
///
/// The server decides when a lease is over. The owner counts on its process's monotonic clock, from before the *first* request
/// that can have won the claim was sent (for a renewal: from before the answered one). It gives up a hundredth, since two
/// clocks drift, and two milliseconds, since the server rounds. So it never counts on more than the server grants. While the
/// host is suspended the lease goes on.
#[derive(Debug)]
pub(crate) struct Lease {
    length: Duration,
    began: Moment,
    /// Microseconds after `began` up to which the owner is sure.
    sure_for: AtomicU64,
    loss: AtomicU8,
    /// Whether the store lost the claim's record, which was then written again.
    pub(crate) restored: AtomicBool,
    changed: Notify,
}

/// What happened to the lease of a running body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Loss {
    /// The lease expired, by the worker's clock, before it could be renewed. Another call may take over. If none does,
    /// the result is still accepted.
    Expired,
    /// Another call took over, or an operator resolved the record. This attempt's result is refused.
    Lost,
}

const SURE: u8 = 0;
const EXPIRED: u8 = 1;
const LOST: u8 = 2;

impl Lease {
    /// A lease of `millis`, whose first request was sent at `sent`.
    pub(crate) fn since(sent: Moment, millis: u64) -> Self {
        let length = Duration::from_millis(millis);
        let sure_for = AtomicU64::new(micros(sure_part(length)));
        Self {
            length,
            began: sent,
            sure_for,
            loss: AtomicU8::new(SURE),
            restored: false.into(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    pub(crate) fn began(&self) -> &Moment {
        &self.began
    }

    /// Until when the owner is sure, by what is known of suspensions.
    pub(crate) fn sure_until(&self) -> Instant {
        self.began.after(Duration::from_micros(self.sure_for.load(Ordering::Acquire)))
    }

    /// What is surely left. Zero after a loss.
    pub(crate) fn remaining(&self) -> Duration {
        if self.loss() == Some(Loss::Lost) {
            return Duration::ZERO;
        }
        clock::suspended();
        self.sure_until().saturating_duration_since(Instant::now())
    }

    /// Whether there is enough left to begin a body.
    pub(crate) fn is_worth_starting(&self) -> bool {
        if clock::has_passed(self.sure_until() - self.length / 3) {
            clock::suspended();
        }
        self.sure_until().saturating_duration_since(Instant::now()) >= self.length / 3
    }

    /// Whether it ended in a suspension of the host that isn't in `known` yet. Updates `known`, so each suspension counts once.
    pub(crate) fn was_slept_through(&self, known: &mut Duration) -> bool {
        if !clock::has_passed(self.sure_until()) {
            return false;
        }
        let suspended = clock::suspended();
        let is_news = suspended > std::mem::replace(known, suspended);
        is_news && self.sure_until() <= Instant::now()
    }

    /// Counts anew from `sent`, when the answered renewal was sent.
    pub(crate) fn extend(&self, sent: Moment) {
        let until = sent.since(&self.began) + sure_part(self.length);
        self.sure_for.fetch_max(micros(until), Ordering::AcqRel);
        if self.sure_until() > Instant::now() {
            let _ = self.loss.compare_exchange(EXPIRED, SURE, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// What the owner has been told.
    pub(crate) fn loss(&self) -> Option<Loss> {
        match self.loss.load(Ordering::Acquire) {
            SURE => None,
            EXPIRED => Some(Loss::Expired),
            _ => Some(Loss::Lost),
        }
    }

    /// Tells the owner that its claim is lost. Whether that was news.
    pub(crate) fn lose(&self) -> bool {
        let news = self.loss.swap(LOST, Ordering::AcqRel) != LOST;
        self.changed.notify_waiters();
        news
    }

    /// Tells the owner that its lease is over, if its own count says so. Whether that was news.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let over = self.sure_until() <= now;
        let news = over && self.loss.compare_exchange(SURE, EXPIRED, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        if news {
            self.changed.notify_waiters();
        }
        news
    }

    /// Waits for a loss that is at least as bad as `least`.
    pub(crate) async fn lost(&self, least: Loss) -> Loss {
        loop {
            let changed = self.changed.notified();
            if let Some(loss) = self.loss().filter(|loss| *loss >= least) {
                return loss;
            }
            changed.await;
        }
    }
}

/// The part of a lease that its owner counts on.
fn sure_part(length: Duration) -> Duration {
    (length * 99 / 100).saturating_sub(Duration::from_millis(2))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_owner_counts_on_less_than_the_server_grants() {
        let lease = Lease::since(Moment::now(), 1000);
        assert_eq!(lease.remaining(), Duration::from_millis(988));
        assert!(lease.is_worth_starting());
        tokio::time::advance(Duration::from_millis(700)).await;
        assert!(!lease.is_worth_starting());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(lease.remaining(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_counts_from_when_it_was_sent_and_never_backwards() {
        let lease = Lease::since(Moment::now(), 1000);
        let earlier = Moment::now();
        tokio::time::advance(Duration::from_millis(300)).await;
        let sent = Moment::now();
        tokio::time::advance(Duration::from_millis(200)).await;
        lease.extend(sent);
        assert_eq!(lease.remaining(), Duration::from_millis(788));
        lease.extend(earlier);
        assert_eq!(lease.remaining(), Duration::from_millis(788));
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_lease_can_be_renewed_and_a_lost_one_cannot() {
        let lease = Lease::since(Moment::now(), 1000);
        assert!(!lease.expire(Instant::now()));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(lease.expire(Instant::now()));
        assert!(!lease.expire(Instant::now()), "told once");
        assert_eq!(lease.lost(Loss::Expired).await, Loss::Expired);
        lease.extend(Moment::now());
        assert_eq!(lease.loss(), None);
        assert!(lease.lose());
        assert!(!lease.lose(), "told once");
        lease.extend(Moment::now());
        assert_eq!(lease.loss(), Some(Loss::Lost));
        assert_eq!(lease.remaining(), Duration::ZERO);
        assert_eq!(lease.lost(Loss::Lost).await, Loss::Lost);
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_counts_from_the_moment_that_it_began() {
        clock::suspend(Duration::from_secs(60));
        let lease = Lease::since(Moment::now(), 1000);
        assert_eq!(lease.remaining(), Duration::from_millis(988), "one before the claim is none of it");
        clock::suspend(Duration::from_millis(300));
        assert_eq!(lease.remaining(), Duration::from_millis(688));
        let sent = Moment::now();
        clock::suspend(Duration::from_millis(300));
        lease.extend(sent);
        assert_eq!(lease.remaining(), Duration::from_millis(688), "counted from when the renewal was sent");
        clock::suspend(Duration::from_secs(1));
        assert_eq!(lease.remaining(), Duration::ZERO);
        assert!(lease.expire(Instant::now()));
    }

    /// A lease that ends because nobody renewed it is no reason to hold a body back.
    #[tokio::test(start_paused = true)]
    async fn that_a_lease_was_slept_through_is_told_once_for_each_suspension() {
        let lease = Lease::since(Moment::now(), 1000);
        let mut known = clock::suspended();
        clock::suspend(Duration::from_millis(500));
        assert!(!lease.was_slept_through(&mut known), "half of it");
        clock::suspend(Duration::from_millis(500));
        assert!(lease.was_slept_through(&mut known));
        assert!(!lease.was_slept_through(&mut known));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!lease.was_slept_through(&mut known));
        clock::suspend(Duration::from_millis(10));
        assert!(lease.was_slept_through(&mut known));
    }
}
