//! Reads and writes the record that holds a call's list of steps.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::Instrument as _;

use super::{MAX_STEPS, digest};
use crate::clock::{self, Instant};
use crate::codec::Codec;
use crate::engine::admission::Priority;
use crate::engine::backoff::Backoff;
use crate::engine::owned::OwnedClaim;
use crate::engine::request::{Read, task_ended};
use crate::engine::retry::transient_error;
use crate::error::Failure;
use crate::identity::{Identity, STEPS};
use crate::key::Key;
use crate::policy::millis;
use crate::protocol::{Amend, AmendReply, Amendment, Expected, GivenUp, InspectReply};
use crate::record::{Ending, Kept};
use crate::store::{StoreError, StoreErrorKind};

/// A list outlasts the record of its call by this many retentions. A retry that fails before its first step renews that
/// record, but not the list if its process has yet to see the operation call a step.
const EXTRA_RETENTIONS: u32 = 30;
/// The most that a list outlasts the retention of its call.
const MAX_EXTRA_TTL: Duration = Duration::from_hours(30 * 24);

/// A read in a task, whose end any number of steps can await.
pub(super) type SharedRead = Shared<BoxFuture<'static, Result<(), Arc<StoreError>>>>;

/// A stored list.
struct List {
    expected: Expected,
    steps: BTreeSet<String>,
    expires_in: Duration,
}

/// How to change a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Like `Renew`, unless an earlier write has stored the steps that are due.
    Add,
    /// Add the attempt's finished steps, and restart the TTL.
    Renew,
    Delete,
}

/// A change that is being written. It continues in the background if this is dropped.
pub(crate) struct Writing {
    task: JoinHandle<()>,
    limit: Duration,
}

impl Writing {
    /// Waits briefly for the write, because a job may exit as soon as its call has returned.
    pub(crate) async fn wait(self) {
        let _ = tokio::time::timeout(self.limit, self.task).await;
    }
}

impl OwnedClaim {
    /// Returns the steps that earlier attempts have listed. Concurrent steps share one read, which runs in a task
    /// because the step that began it may not be polled.
    pub(super) async fn earlier_steps(
        self: &Arc<Self>,
        priority: Priority,
        background: &Handle,
    ) -> Result<&BTreeSet<String>, Failure> {
        loop {
            let read = {
                let mut reading = self.reading();
                if let Some(earlier) = self.earlier() {
                    return Ok(earlier);
                }
                let start = || {
                    let task = background.spawn(Arc::clone(self).read_earlier(priority).in_current_span());
                    task.map(|read| read.map_err(task_ended).flatten().map_err(Arc::new)).boxed().shared()
                };
                reading.get_or_insert_with(start).clone()
            };
            read.await.map_err(|error| Failure::Store(Arc::try_unwrap(error).unwrap_or_else(copy_of)))?;
        }
    }

    async fn read_earlier(self: Arc<Self>, priority: Priority) -> Result<(), StoreError> {
        let list = self.read_list(priority).await;
        let is_transient = transient_error(&list).is_some();
        let steps = match list {
            Ok(list) => Ok(list.steps),
            Err(Failure::NoAnswer(error)) if is_transient => Err(error),
            // Any other error is likely to last, as for a user who may access only some operations.
            Err(failure) => {
                self.warn_of_list(&failure);
                Ok(BTreeSet::new())
            }
        };
        let read = steps.map(|steps| _ = self.steps().earlier.set(steps));
        *self.reading() = None;
        read
    }

    fn reading(&self) -> MutexGuard<'_, Option<SharedRead>> {
        self.steps().reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the list in a task, which outlasts both a cancellation and an outage.
    pub(super) fn write_list(self: &Arc<Self>, change: Change, background: &Handle) -> Writing {
        let claim = Arc::clone(self);
        let task = self.engine.0.running.track_future(async move { claim.write_in_turn(change).await });
        Writing { task: background.spawn(task), limit: self.engine.store().timeout() * 2 }
    }

    async fn write_in_turn(&self, change: Change) {
        let _turn = self.steps().writing.lock().await;
        let (finished, given_up) = {
            let progress = self.steps().progress();
            if change == Change::Add && !progress.has_due_steps() {
                return;
            }
            (progress.finished.clone(), progress.given_up)
        };
        let give_up_at = Instant::now() + self.policy.get_retention();
        let mut backoff = Backoff::new();
        let reply = loop {
            let reply = self.try_write(change, &finished, self.list_ttl(given_up)).await;
            let may_succeed_later = matches!(reply, Ok(false)) || transient_error(&reply).is_some();
            if !may_succeed_later || Instant::now() >= give_up_at {
                break reply;
            }
            backoff.pause().await;
        };
        if let Err(failure) = reply {
            self.warn_of_list(&failure);
        }
        // A deletion counts too, so that a delayed batch does not bring the list back.
        self.steps().progress().stored = finished.len();
    }

    /// Returns the TTL of the list of an attempt that has `given_up` its claim, or else may end in a crash.
    fn list_ttl(&self, given_up: Option<GivenUp>) -> Duration {
        let retention = self.policy.get_retention();
        let longest = retention + MAX_EXTRA_TTL;
        // An operator can free a blocked key much later.
        if self.policy.get_on_crash().must_not_repeat() || given_up == Some(GivenUp::Unknown) {
            return longest;
        }
        let record_ttl = given_up.map_or(self.request.ttl, |given_up| self.release(given_up).ttl);
        longest.min(Duration::from_millis(record_ttl) + retention * EXTRA_RETENTIONS)
    }

    /// Returns `false` if another attempt has changed the list in the meantime.
    async fn try_write(&self, change: Change, finished: &[String], ttl: Duration) -> Result<bool, Failure> {
        let List { expected, mut steps, expires_in } = self.read_list(Priority::Owner).await?;
        let listed = steps.len();
        // The list may have expired since this attempt read it.
        for step in self.earlier().into_iter().flatten().chain(finished) {
            if steps.len() < MAX_STEPS {
                steps.insert(step.clone());
            }
        }
        // Without a new step, the list is written only once it has used up a thirtieth of its extra time.
        let is_aging = expires_in + self.policy.get_retention().min(MAX_EXTRA_TTL / EXTRA_RETENTIONS) < ttl;
        let amendment = match change {
            Change::Delete if expected != Expected::Absent => Amendment::Forget,
            Change::Add | Change::Renew if steps.len() > listed || (listed > 0 && is_aging) => {
                let payload = Codec::Json.encode(&steps, usize::MAX).expect("strings are serializable");
                Amendment::Finished(Ending::Completed, Kept::new(Codec::Json, payload))
            }
            _ => return Ok(true),
        };
        // The store keeps a longer TTL.
        let request = Amend::new(self.list(), expected, amendment, clock::proposed_fence(), millis(ttl));
        let reply = self.engine.request_as_owner(&request, Priority::Owner, &self.instruments).await?;
        Ok(!matches!(reply, AmendReply::Changed | AmendReply::Absent))
    }

    async fn read_list(&self, priority: Priority) -> Result<List, Failure> {
        let reading = self.engine.request_as_owner(&Read(self.list()), priority, &self.instruments).await?;
        let (expected, expires_in) = match reading.reply {
            InspectReply::Absent => (Expected::Absent, None),
            InspectReply::Known(known) => (Expected::of(&known), known.expires_in),
            InspectReply::Corrupt(corrupt) => return Err(Failure::Corrupt(corrupt)),
        };
        let kept = reading.record.as_ref().and_then(|record| record.state.kept());
        let steps = kept.and_then(|(_, kept)| Codec::Json.decode(&kept.payload).ok());
        Ok(List { expected, steps: steps.unwrap_or_default(), expires_in: expires_in.unwrap_or_default() })
    }

    /// Returns the identity of the list. During a migration, it stays beside the call's record, and follows its name.
    fn list(&self) -> Identity {
        let call = self.continues.as_deref().unwrap_or(&self.request.identity);
        Identity::new(STEPS, None, &Key::of(&digest(call)).expect("a digest is not blank"))
    }

    fn warn_of_list(&self, failure: &Failure) {
        if self.instruments.store_warning.is_due() {
            tracing::warn!(
                operation = self.request.identity.name(),
                error = failure as &dyn std::error::Error,
                "the list of this call's finished steps is not accessible, so a late retry can repeat an expired step; \
                 the store's user needs access to the operation `{STEPS}`"
            );
        }
    }
}

/// Returns an error of the same kind as a shared one, which is due to an outage or to overload.
fn copy_of(error: Arc<StoreError>) -> StoreError {
    let is_outage = error.is_outage();
    let copy = match error.kind() {
        StoreErrorKind::Unavailable => StoreError::Unavailable(error.into()),
        StoreErrorKind::Ambiguous => StoreError::Ambiguous(error.into()),
    };
    if is_outage { copy } else { copy.into_overload() }
}
