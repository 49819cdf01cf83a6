//! The store as calls use it: every request has a time limit and is measured, and is sent again while its answer is missing.

use std::future::Future;
use std::time::Duration;

use crate::clock::Instant;
use crate::protocol::{Claim, ClaimReply, Complete, CompleteReply, Release, ReleaseReply};
use crate::telemetry::instruments::{Instruments, StoreTimes};

use super::{Answer, AnyStore, StoreError, StoreErrorKind};

/// The store of an engine.
#[derive(Debug)]
pub(crate) struct Client {
    store: Box<dyn AnyStore>,
    timeout: Duration,
}

const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// However long a lease is, no caller waits longer for its result to be recorded.
const LONGEST_RETRY: Duration = Duration::from_secs(30);
/// A result is tried this often even after its lease has expired, because the first tries may use a stale connection.
const MIN_COMPLETE_TRIES: u32 = 3;
/// The timeout of a completion doubles whenever it expires, up to this multiple.
const MAX_TIMEOUT_GROWTH: u32 = 16;

impl Client {
    pub(crate) fn new(mut store: Box<dyn AnyStore>, timeout: Duration) -> Self {
        store.set_timeout(timeout);
        Self { store, timeout }
    }

    /// To be asked through [`send`](Self::send).
    pub(crate) fn store(&self) -> &dyn AnyStore {
        &*self.store
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The time limit of a request that carries up to `bytes` of a result: large results take their time on the network.
    pub(crate) fn timeout_for(&self, bytes: usize) -> Duration {
        self.timeout + on_its_way(bytes)
    }

    /// Claims at `sent`, which is now, and again under the same token while the answer is missing: the claim then recognises
    /// itself. The answer may be a kept result of up to `max_result` bytes.
    pub(crate) async fn claim(
        &self,
        claim: &Claim,
        mut sent: Instant,
        max_result: usize,
        instruments: &Instruments,
    ) -> Result<ClaimReply, StoreError> {
        let until = sent + self.timeout_for(max_result);
        let (mut pause, mut missing, mut has_timed_out) = (FIRST_PAUSE, None, false);
        let error = loop {
            // Leave time for one retry after a timeout. Further, shorter tries would only add load to a slow link.
            let limit = until.saturating_duration_since(sent) / if has_timed_out { 1 } else { 2 };
            let error = match Self::send("claim", sent, limit, instruments.store(), self.store.claim(claim)).await {
                Ok(reply) => return Ok(reply),
                Err(error) if missing.is_none() && error.kind() == StoreErrorKind::Unavailable => break error,
                Err(error) => error,
            };
            has_timed_out |= sent.elapsed() >= limit;
            // Once an answer is missing, only a reply tells what became of that request.
            let first = match missing.take() {
                Some(_) if !error.is_outage() => StoreError::Ambiguous(error.into()),
                first => first.unwrap_or(error),
            };
            if !pause_before(&mut pause, until).await {
                break first;
            }
            missing = Some(first);
            sent = Instant::now();
        };
        instruments.store_error("claim", error.kind().as_str());
        Err(error)
    }

    /// Sends a completion and retries it until `until`, and at least once after that: an expired lease may not have been
    /// taken over.
    pub(crate) async fn complete(
        &self,
        request: &mut Complete,
        until: Instant,
        instruments: &Instruments,
    ) -> Result<CompleteReply, StoreError> {
        let until = until.min(Instant::now() + LONGEST_RETRY);
        // As long as the first try of a claim. With a shorter one among them, tokio would have to wake a thread for each claim.
        let timeout = self.timeout / 2 + on_its_way(request.kept.payload.len());
        let (mut pause, mut is_late, mut growth, mut tries) = (FIRST_PAUSE, false, 1, 0);
        loop {
            let sent = Instant::now();
            let left = until.saturating_duration_since(sent);
            // A lost record may be written again only while the lease lasts, so such a request must not arrive after it.
            request.restore = !is_late && !left.is_zero();
            let limit = if request.restore {
                // A long try must leave time for another one, in case its connection is dead.
                (left / 2).clamp(timeout, timeout * growth).min(left)
            } else {
                timeout * growth.min(2)
            };
            let answer = Self::send("complete", sent, limit, instruments.store(), self.store.complete(request)).await;
            (tries, request.is_retry) = (tries + 1, true);
            if answer.is_ok() || (!request.restore && tries >= MIN_COMPLETE_TRIES) {
                return answer.inspect_err(|error| instruments.store_error("complete", error.kind().as_str()));
            }
            if sent.elapsed() >= limit {
                growth = (growth * 2).min(MAX_TIMEOUT_GROWTH);
            }
            is_late = !pause_before(&mut pause, until).await;
        }
    }

    /// Sends a release, and again until `until` while there is no clear answer.
    pub(crate) async fn release(
        &self,
        request: &Release,
        until: Instant,
        instruments: &Instruments,
    ) -> Result<ReleaseReply, StoreError> {
        let until = until.min(Instant::now() + LONGEST_RETRY);
        let (mut pause, mut is_first) = (FIRST_PAUSE, true);
        loop {
            let (sent, release) = (Instant::now(), self.store.release(request));
            let answer = Self::send("release", sent, self.timeout, instruments.store(), release).await;
            // A connection that was closed while idle fails at once, and is worth a retry even after `until`.
            let was_closed = matches!(answer, Err(StoreError::Ambiguous(_))) && sent.elapsed() < self.timeout;
            if std::mem::take(&mut is_first) && was_closed {
                continue;
            }
            if answer.is_ok() || !pause_before(&mut pause, until).await {
                return answer.inspect_err(|error| instruments.store_error("release", error.kind().as_str()));
            }
        }
    }

    /// Sends a request of a person or a job, up to `tries` times while its answer is missing.
    pub(crate) async fn ask<'a, R>(
        &'a self,
        verb: &'static str,
        mut tries: u32,
        limit: Duration,
        instruments: &Instruments,
        request: impl Fn(&'a dyn AnyStore) -> Answer<'a, R>,
    ) -> Result<R, StoreError> {
        loop {
            let answer = Self::send(verb, Instant::now(), limit, instruments.store(), request(self.store())).await;
            tries -= 1;
            if tries == 0 || !matches!(answer, Err(StoreError::Ambiguous(_))) {
                return answer.inspect_err(|error| instruments.store_error(verb, error.kind().as_str()));
            }
        }
    }

    /// Waits for the store's answer to a request that is `sent` now, but no longer than `limit`. The caller knows the time:
    /// reading the clock again would be a good part of a call in memory.
    #[expect(clippy::manual_async_fn, reason = "the future of an async function would hold its arguments twice")]
    pub(crate) fn send<R>(
        verb: &'static str,
        sent: Instant,
        limit: Duration,
        times: &StoreTimes,
        answer: impl Future<Output = Result<R, StoreError>>,
    ) -> impl Future<Output = Result<R, StoreError>> {
        async move {
            let answer = tokio::time::timeout_at(sent + limit, answer).await;
            times.took(verb, sent.elapsed());
            answer.unwrap_or_else(|elapsed| Err(StoreError::Ambiguous(elapsed.into())))
        }
    }
}

/// How much longer than others a request may take that carries `bytes` of a result.
fn on_its_way(bytes: usize) -> Duration {
    let large = u32::try_from(bytes.saturating_sub(1 << 20)).unwrap_or(u32::MAX);
    (Duration::from_secs(1) * large / 10_000_000).min(Duration::from_secs(10))
}

/// Waits with exponential backoff and jitter. Returns `false` immediately if there is no time for another try.
async fn pause_before(pause: &mut Duration, until: Instant) -> bool {
    if Instant::now() + *pause >= until {
        return false;
    }
    let jittered = rand::random_range(*pause / 2..=*pause);
    tokio::time::sleep(jittered).await;
    *pause = (*pause * 2).min(LONGEST_PAUSE);
    true
}
