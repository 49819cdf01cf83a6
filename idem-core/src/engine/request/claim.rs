//! Sends a claim, and repeats it with the same token while its reply is missing.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::schedule::{Next, Schedule};
use super::{Admitted, Request, task_ended};
use crate::clock::{Instant, Moment};
use crate::engine::admission::is_runtime_backlogged;
use crate::engine::backoff::Backoff;
use crate::protocol::{Claim, ClaimReply};
use crate::store::{AnyStore, StoreError, StoreErrorKind};

impl Request for Claim {
    /// The start of the lease, and the store's reply.
    type Reply = (Moment, ClaimReply);

    async fn send(&self, via: Admitted<'_>, limit: Duration) -> Result<Self::Reply, StoreError> {
        let mut sent = Instant::now();
        let mut schedule = via.schedule(sent, limit);
        let (began, error) = loop {
            // Noted before the request, because the host may be suspended until the reply arrives.
            let began = Moment::cached(sent);
            let error = match via.reply("claim", sent, schedule.first_wait(), via.store().claim(self)).await {
                Ok(reply) => return Ok((began, reply)),
                Err(error) if error.kind() == StoreErrorKind::Ambiguous => break (began, error),
                Err(error) => error,
            };
            match schedule.on_unsent(via.unsent(sent, &error), sent, Instant::now()) {
                Next::Retry => {}
                Next::Reconnect => via.pause_before_reconnect().await,
                Next::Fail => return Err(error),
            }
            sent = Instant::now();
        };
        schedule.on_first_failure(sent, Instant::now(), is_runtime_backlogged());
        let mut task = spawn_retries(self.clone(), via, schedule, error);
        let reply = task.join_next().await.expect("the set has a task").map_err(task_ended)??;
        Ok((began, reply))
    }

    fn is_cached(&self, store: &dyn AnyStore) -> bool {
        store.has_cached_reply(self)
    }
}

/// Runs [`retry`] in a task, which ends when the returned set is dropped.
///
/// A claim can take several round trips, and each starts only when its future is polled. If the first try has timed out
/// because the caller polls too rarely, as a slow loop over a buffered stream does, a retry in that future would too.
fn spawn_retries(
    claim: Claim,
    via: Admitted<'_>,
    schedule: Schedule,
    error: StoreError,
) -> JoinSet<Result<ClaimReply, StoreError>> {
    let Admitted { engine, instruments, slot, fails_open } = via;
    let engine = engine.clone();
    let instruments = Arc::clone(instruments);
    let retries = async move {
        let via = Admitted { engine: &engine, instruments: &instruments, slot, fails_open };
        retry(&claim, &via, schedule, error).await
    };
    let mut task = JoinSet::new();
    task.spawn(retries.in_current_span());
    task
}

/// Repeats a claim that has failed with an ambiguous `error`.
async fn retry(
    claim: &Claim,
    via: &Admitted<'_>,
    mut schedule: Schedule,
    mut error: StoreError,
) -> Result<ClaimReply, StoreError> {
    let mut backoff = Backoff::new();
    while schedule.allows_retry_at(Instant::now() + backoff.limit()) {
        backoff.pause().await;
        let sent = Instant::now();
        let wait = schedule.retry_wait(sent);
        let latest = match via.reply("claim", sent, wait, via.store().claim(claim)).await {
            Ok(reply) => return Ok(reply),
            Err(latest) => latest,
        };
        if latest.is_busy() && !latest.is_outage() {
            schedule.restart(sent, Instant::now());
        } else {
            schedule.on_failure(sent, wait, Instant::now(), is_runtime_backlogged());
        }
        error = via.combine(error, latest);
    }
    Err(error)
}
