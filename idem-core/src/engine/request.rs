//! Sends the requests of calls through admission control.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::AcqRel};
use std::time::Duration;

use futures_util::future::{Either, FutureExt as _};
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use super::Engine;
use super::admission::{MAX_WAIT, Priority, Slot, is_runtime_backlogged};
use crate::clock::{Instant, Moment};
use crate::identity::Identity;
use crate::protocol::{Amend, AmendReply, Claim, ClaimReply, InspectReply, Reading, Replay};
use crate::store::client::Client;
use crate::store::{AnyStore, BoxReply, Overloaded, StoreError, StoreErrorKind};
use crate::telemetry::instruments::Instruments;

pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(5);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A request that needs a slot.
pub(crate) trait Request: Clone + Send + Sync + 'static {
    type Reply: Send + 'static;

    /// Sends the request, and waits for about `limit`.
    fn send(&self, via: Admitted<'_>, limit: Duration) -> impl Future<Output = Result<Self::Reply, StoreError>> + Send;

    /// Returns whether `store` can reply without contacting its server.
    fn is_cached(&self, _store: &dyn AnyStore) -> bool {
        false
    }
}

/// The store, as an admitted request sees it.
pub(crate) struct Admitted<'a> {
    pub(super) client: &'a Client,
    instruments: &'a Instruments,
    /// `None` for a request that the store answers from its cache.
    slot: Option<Slot>,
}

impl Admitted<'_> {
    /// Waits up to `limit` for the reply to one try, which is `sent` now.
    pub(super) fn reply<R>(
        &self,
        op: &'static str,
        sent: Instant,
        limit: Duration,
        reply: BoxReply<'_, R>,
    ) -> impl Future<Output = Result<R, StoreError>> {
        Client::send(op, sent, limit, self.instruments.store(), reply).map(move |reply| self.report(sent, reply))
    }

    /// Reports the end of a try to admission control, which may find that its error is due to overload.
    fn report<R>(&self, sent: Instant, reply: Result<R, StoreError>) -> Result<R, StoreError> {
        let Some(slot) = &self.slot else { return reply };
        match reply {
            Ok(reply) => {
                slot.on_reply(sent);
                Ok(reply)
            }
            Err(error) if error.is_outage() => Err(slot.on_failure(sent, error)),
            Err(error) => Err(error),
        }
    }

    /// Returns the error of a claim whose `first` try has no reply, and whose `latest` try has failed too.
    ///
    /// Only a reply can show what happened to the first try, so the error stays ambiguous. The latest try still decides
    /// whether it is an outage if it has found another cause, or if the store has gone down after an overload.
    fn combine(&self, first: StoreError, latest: StoreError) -> StoreError {
        let has_gone_down = !first.is_outage() && self.slot.as_ref().is_some_and(Slot::is_disconnected);
        if !latest.is_outage() || has_gone_down { StoreError::Ambiguous(latest.into()) } else { first }
    }
}

impl Engine {
    /// Sends `request` once it is admitted. Even if the future is dropped, `progress` shows how far the request got.
    pub(crate) fn request<'a, R: Request>(
        &'a self,
        request: &'a R,
        identity: &Identity,
        priority: Priority,
        limit: Duration,
        instruments: &'a Arc<Instruments>,
        progress: &'a mut Progress<R::Reply>,
    ) -> impl Future<Output = Result<R::Reply, StoreError>> + use<'a, R> {
        let client = self.store();
        let shard = client.backend().shard(identity);
        let slot = self.0.admission.try_enter(shard, priority);
        if slot.is_some() || request.is_cached(client.backend()) {
            *progress = Progress::Sent;
            return Either::Left(request.send(Admitted { client, instruments, slot }, limit));
        }
        let has_left = Arc::new(AtomicBool::new(false));
        let task = self.queue(request.clone(), shard, priority, limit, Arc::clone(instruments), Arc::clone(&has_left));
        Either::Right(Queued { task: Some(task), has_left, progress }.reply())
    }

    /// Queues `request`, and spawns the task that sends it. In the caller's future, it would block the queue whenever
    /// that future is not polled, as in a buffered stream.
    fn queue<R: Request>(
        &self,
        request: R,
        shard: u64,
        priority: Priority,
        limit: Duration,
        instruments: Arc<Instruments>,
        has_left: Arc<AtomicBool>,
    ) -> Task<R::Reply> {
        let verdict = self.0.admission.enqueue(shard, priority, &instruments);
        let engine = self.clone();
        let send = async move {
            let slot = verdict.await.expect("the engine keeps each waiter until it has a verdict")?;
            let is_shut_down = priority == Priority::New && engine.is_closed();
            // The request may also have been cancelled, in which case nobody sees the error.
            if is_shut_down || has_left.swap(true, AcqRel) {
                return Err(Overloaded::ShutDown.into());
            }
            let via = Admitted { client: engine.store(), instruments: &instruments, slot: Some(slot) };
            Box::pin(request.send(via, limit)).await
        };
        tokio::spawn(send.in_current_span())
    }
}

/// How far a request has got.
#[derive(Default)]
pub(crate) enum Progress<T> {
    #[default]
    Unsent,
    /// The caller has sent the request itself, so dropping its future also ends the retries.
    Sent,
    /// A task has sent the request, and keeps waiting and retrying without the caller.
    SentBy(Task<T>),
}

type Task<T> = JoinHandle<Result<T, StoreError>>;

/// A request in the queue. Dropping this cancels it, unless it has been sent and so still loads the store.
struct Queued<'a, T> {
    /// `None` only during the drop.
    task: Option<Task<T>>,
    /// Whether the request has left the queue, to be sent or because it was cancelled. The first to set this decides.
    has_left: Arc<AtomicBool>,
    progress: &'a mut Progress<T>,
}

impl<T> Queued<'_, T> {
    async fn reply(mut self) -> Result<T, StoreError> {
        let task = self.task.as_mut().expect("only the drop takes the task");
        task.await.unwrap_or_else(|_| Err(StoreError::Ambiguous("the request's task has ended".into())))
    }
}

impl<T> Drop for Queued<'_, T> {
    fn drop(&mut self) {
        let Some(task) = self.task.take() else { return };
        if self.has_left.swap(true, AcqRel) {
            *self.progress = Progress::SentBy(task);
        } else {
            task.abort();
        }
    }
}

/// A claim is repeated with the same token while its reply is missing. The reply comes with the start of the lease.
impl Request for Claim {
    type Reply = (Moment, ClaimReply);

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<Self::Reply, StoreError> {
        let mut sent = Instant::now();
        let give_up_at = sent + via.client.timeout() * MAX_WAIT;
        // Noted before the request, because the host may be suspended until the reply arrives.
        let mut began = Moment::cached(sent);
        let mut until = sent + limit;
        let mut pause = FIRST_PAUSE;
        let mut missing: Option<StoreError> = None;
        let mut has_timed_out = false;
        loop {
            // Leave time for one retry after a timeout. Further, shorter tries would only add load to a slow link.
            let wait = match missing {
                None => limit / 2,
                Some(_) => until.saturating_duration_since(sent) / if has_timed_out { 1 } else { 2 },
            };
            let error = match via.reply("claim", sent, wait, via.client.backend().claim(self)).await {
                Ok(reply) => return Ok((began, reply)),
                // Nothing was sent, so the claim waits for its turn in the store. Its time starts again if the store is
                // making progress. Otherwise, this try counts as its first timeout.
                Err(error) if missing.is_none() && error.is_busy() && sent < give_up_at => {
                    sent = Instant::now();
                    began = Moment::cached(sent);
                    has_timed_out = error.is_outage();
                    if !has_timed_out {
                        until = sent + limit;
                    } else if sent >= until {
                        return Err(error);
                    }
                    continue;
                }
                Err(error) if missing.is_none() && error.kind() == StoreErrorKind::Unavailable => return Err(error),
                Err(error) => error,
            };
            if sent.elapsed() >= wait && is_runtime_backlogged() && sent < give_up_at {
                has_timed_out = false;
                until = Instant::now() + limit;
            } else if sent.elapsed() >= wait && !has_timed_out {
                // A busy runtime may have noticed the timeout late, which must not cost the retry its time.
                has_timed_out = true;
                until = Instant::now() + wait;
            }
            let error = match missing.take() {
                Some(first) => via.combine(first, error),
                None => error,
            };
            if Instant::now() + pause >= until {
                return Err(error);
            }
            missing = Some(error);
            tokio::time::sleep(rand::random_range(pause / 2..=pause)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
            sent = Instant::now();
        }
    }

    fn is_cached(&self, store: &dyn AnyStore) -> bool {
        store.has_cached_result(self)
    }
}

/// Looks up a record. Tries once more if the reply is missing, and for up to `limit` while the store sheds the request.
impl Request for Identity {
    type Reply = InspectReply;

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<InspectReply, StoreError> {
        let until = Instant::now() + limit;
        let mut is_retry = false;
        loop {
            match via.reply("inspect", Instant::now(), limit / 2, via.client.backend().inspect(self)).await {
                Err(error) if error.is_busy() && Instant::now() < until => {}
                Err(StoreError::Ambiguous(_)) if !is_retry => is_retry = true,
                reply => return reply,
            }
        }
    }
}

/// Reads the result that a claim would replay.
#[derive(Clone)]
pub(crate) struct Peek(pub(crate) Claim);

impl Request for Peek {
    type Reply = Option<Replay>;

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<Option<Replay>, StoreError> {
        let Some(reply) = via.client.backend().peek(&self.0) else { return Ok(None) };
        via.reply("inspect", Instant::now(), limit / 2, reply).await
    }
}

/// Reads a whole record.
#[derive(Clone)]
pub(super) struct Read(pub(super) Identity);

impl Request for Read {
    type Reply = Reading;

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<Reading, StoreError> {
        via.reply("inspect", Instant::now(), limit, via.client.backend().read(&self.0)).await
    }
}

impl Request for Amend {
    type Reply = AmendReply;

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<AmendReply, StoreError> {
        via.reply("resolve", Instant::now(), limit, via.client.backend().amend(self)).await
    }
}
