//! The administrative API: inspecting, resolving and forgetting records.

use std::borrow::Cow;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};

use super::Engine;
use crate::durability::Durability;
use crate::error::{Error, Failure};
use crate::identity::Identity;
use crate::outcome::Keepable;
use crate::policy::{Policy, millis};
use crate::protocol::locate::Finding;
use crate::protocol::{Cursor, InspectReply, Inspection, List, Page, Resolution, Resolve, ResolveReply, Written};
use crate::record::{Ending, Fence};
use crate::store::{Answer, AnyStore};

impl Engine {
    /// Returns the status, attempt count, fencing token and TTL of a record.
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn inspect(&self, identity: &Identity) -> Result<InspectReply, Error> {
        let mut deciding = InspectReply::Absent;
        for (engine, identity) in &self.records_of(identity) {
            let reply = engine.ask("inspect", identity, self.store().timeout(), |store| store.inspect(identity)).await;
            match reply {
                Ok(reply) if deciding == InspectReply::Absent || Finding::of(&reply) > Finding::of(&deciding) => {
                    deciding = reply;
                }
                Err(error) if deciding == InspectReply::Absent => return Err(error),
                _ => {}
            }
        }
        Ok(deciding)
    }

    /// Resolves an unknown outcome after you have determined what happened.
    ///
    /// `fence` identifies the attempt that you investigated, and comes from [`Error::fence`] or [`Engine::inspect`]. If
    /// a newer attempt has started, nothing is changed.
    ///
    /// ```
    /// use idem_core::protocol::ResolveReply;
    /// # use idem_core::{Engine, Error, Fence, Identity};
    /// # async fn after_looking_it_up(engine: &Engine, charge: &Identity, fence: Fence) -> Result<(), Error> {
    /// // The payment provider says that the charge went through, so store its receipt for duplicates.
    /// match engine.resolve(charge, fence).completed(&"receipt-7".to_owned()).await? {
    ///     ResolveReply::Resolved => {}
    ///     other => eprintln!("not resolved: {other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn resolve<'a>(&'a self, identity: &'a Identity, fence: Fence) -> Resolving<'a> {
        let Policy { retention, result_durability: durability, .. } = self.settings().policy;
        Resolving { engine: self, identity, fence, retention, durability }
    }

    /// Frees a key so that the next call runs as attempt 1, provided that `fence` still matches the record. A stored
    /// result is deleted, after which the key also accepts different arguments.
    ///
    /// A running attempt is not affected; see [`forget_running`](Self::forget_running).
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn forget(&self, identity: &Identity, fence: Fence) -> Result<ResolveReply, Error> {
        self.resolve(identity, fence).send(Resolution::Forget).await
    }

    /// Like [`forget`](Self::forget), but also frees a running attempt. Its body continues until the worker notices, so
    /// it may run concurrently with the next call.
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn forget_running(&self, identity: &Identity, fence: Fence) -> Result<ResolveReply, Error> {
        self.resolve(identity, fence).send(Resolution::ForgetRunning).await
    }

    /// Lists the attempts of the operation `name` that have an unknown outcome and started more than `older_than` ago.
    ///
    /// This scans the whole store in small pages, and then the old names and stores of any [fallback](crate::Fallback).
    /// It fails if a scan is incomplete. Records that change meanwhile may be missing, and a record may appear twice.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn nightly(engine: &idem_core::Engine) -> Result<(), idem_core::Error> {
    /// for (identity, known) in engine.unresolved("payments.charge", Duration::from_secs(300)).await? {
    ///     println!("to be resolved: {}, attempt {} with fence {}", identity.text(), known.attempt, known.fence);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn unresolved(
        &self,
        name: impl Into<Cow<'static, str>>,
        older_than: Duration,
    ) -> Result<Vec<(Identity, Inspection)>, Error> {
        self.unresolved_stream(name, older_than).try_collect().await
    }

    /// Streams the same records as [`unresolved`](Self::unresolved), holding one page in memory at a time.
    ///
    /// ```
    /// use futures_util::TryStreamExt as _;
    /// # async fn nightly(engine: &idem_core::Engine) -> Result<(), idem_core::Error> {
    /// let mut unresolved = engine.unresolved_stream("payments.charge", std::time::Duration::from_secs(300));
    /// while let Some((identity, known)) = unresolved.try_next().await? {
    ///     println!("{} has fencing token {}", identity.text(), known.fence);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Yields [`Store`](crate::ErrorKind::Store) as its last item if the listing is incomplete.
    pub fn unresolved_stream(
        &self,
        name: impl Into<Cow<'static, str>>,
        older_than: Duration,
    ) -> BoxStream<'static, Result<(Identity, Inspection), Error>> {
        let scans =
            self.holders(&name.into()).into_iter().map(|(engine, name)| engine.unresolved_here(name, older_than));
        // The stream ends with its first error.
        let all = stream::iter(scans.collect::<Vec<_>>()).flatten();
        Box::pin(stream::try_unfold(all, |mut all| async { Ok(all.try_next().await?.map(|found| (found, all))) }))
    }

    fn unresolved_here(
        &self,
        name: Cow<'static, str>,
        older_than: Duration,
    ) -> BoxStream<'static, Result<(Identity, Inspection), Error>> {
        let first = Some((self.clone(), name, None));
        let pages = stream::try_unfold(first, move |next| async move {
            let Some((engine, name, from)) = next else { return Ok::<_, Error>(None) };
            let page = engine.page(name.clone(), from).await?;
            let unresolved = page.found.into_iter().filter_map(move |found| match found.reply {
                InspectReply::Known(known) if known.is_unresolved() && known.age() >= older_than => {
                    Some(Ok((found.identity, known)))
                }
                _ => None,
            });
            Ok(Some((stream::iter(unresolved), page.next.map(|next| (engine, name, Some(next))))))
        });
        Box::pin(pages.try_flatten())
    }

    async fn page(&self, name: Cow<'static, str>, from: Option<Cursor>) -> Result<Page, Error> {
        // A restart may invalidate a store's cursor, so only the first page is retried.
        let tries = if from.is_none() { 2 } else { 1 };
        let request = List { name: Some(name.clone()), from };
        let (store, instruments) = (self.store(), self.instrumentation().of(name.clone()));
        let page = store.ask("list", tries, store.timeout(), &instruments, |store| store.list(&request)).await;
        page.map_err(|error| Error::new(name, None, Failure::NoAnswer(error)))
    }

    /// Sends a request about `identity`, and once more if its answer is missing: the second one finds what the first one did.
    async fn ask<'a, R>(
        &'a self,
        verb: &'static str,
        identity: &Identity,
        limit: Duration,
        request: impl Fn(&'a dyn AnyStore) -> Answer<'a, R>,
    ) -> Result<R, Error> {
        let instruments = self.instrumentation().of(identity.shared_name());
        let reply = self.store().ask(verb, 2, limit, &instruments, request).await;
        reply.map_err(|error| Error::new(identity.shared_name(), Some(identity.clone()), Failure::NoAnswer(error)))
    }
}

/// A pending resolution, created by [`Engine::resolve`].
#[must_use = "call `completed`, `failed` or `run_again` to resolve the outcome"]
#[derive(Debug)]
pub struct Resolving<'a> {
    engine: &'a Engine,
    identity: &'a Identity,
    fence: Fence,
    retention: Duration,
    durability: Durability,
}

impl Resolving<'_> {
    /// Sets how long the result is stored, clamped to between 1 ms and ten years. Default: the engine's retention.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.retention = retention.clamp(Duration::from_millis(1), Policy::MAX_DURATION);
        self
    }

    /// Sets the level that [`completed`](Self::completed) and [`failed`](Self::failed) wait for. If the result does not
    /// reach it, they fail with [`NotDurable`](crate::ErrorKind::NotDurable) and can be repeated. Default: the
    /// [`result_durability`](Policy::result_durability) of the engine's policy.
    pub fn durability(mut self, level: Durability) -> Self {
        self.durability = level;
        self
    }

    /// Records that the side effect happened. Duplicates receive `value`, which must have the operation's `Ok` type.
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if the request fails, or with
    /// [`ResultNotKept`](crate::ErrorKind::ResultNotKept) if the value cannot be stored.
    pub async fn completed<T: Keepable>(self, value: &T) -> Result<ResolveReply, Error> {
        self.finished(Ending::Completed, value).await
    }

    /// Records a permanent failure. Duplicates receive `error`, provided that the operation uses `keep`.
    ///
    /// # Errors
    ///
    /// The same as for [`completed`](Self::completed).
    pub async fn failed<E: Keepable>(self, error: &E) -> Result<ResolveReply, Error> {
        self.finished(Ending::Failed, error).await
    }

    /// Lets the next call run as attempt 1. Use this if the side effect did not happen or is safe to repeat.
    ///
    /// # Errors
    ///
    /// Fails with [`Store`](crate::ErrorKind::Store) if a store request fails.
    pub async fn run_again(self) -> Result<ResolveReply, Error> {
        self.send(Resolution::RunAgain).await
    }

    async fn finished<T: Keepable>(self, ending: Ending, result: &T) -> Result<ResolveReply, Error> {
        let settings = self.engine.settings();
        let Ok(kept) = result.encode(settings.codec, settings.policy.max_result) else {
            return Err(Error::new(self.identity.shared_name(), Some(self.identity.clone()), Failure::ResultNotKept));
        };
        #[cfg(feature = "compression")]
        let kept = kept.compressed_above(settings.policy.compress_above);
        let Self { engine, identity, fence, durability, .. } = self;
        let error = |failure| Error::new(identity.shared_name(), Some(identity.clone()), failure);
        // No lease limits this wait.
        let policy = Policy::new().lease(Policy::MAX_DURATION).durability(durability);
        policy.check_for(|level| engine.store().store().supports(level)).map_err(Failure::Policy).map_err(error)?;
        let (reply, holder, stored) = self.request(Resolution::Finished(ending, kept)).await?;
        if reply == ResolveReply::Resolved {
            let instruments = engine.instrumentation().of(identity.shared_name());
            holder
                .confirm("resolve", (&stored, fence, Written::Result), durability, &instruments)
                .await
                .map_err(error)?;
        }
        Ok(reply)
    }

    async fn send(self, resolution: Resolution) -> Result<ResolveReply, Error> {
        self.request(resolution).await.map(|(reply, ..)| reply)
    }

    async fn request(&self, resolution: Resolution) -> Result<(ResolveReply, Engine, Identity), Error> {
        let Self { engine, identity, fence, retention, .. } = *self;
        let (bytes, ttl) = match &resolution {
            Resolution::Finished(_, kept) => (kept.payload.len(), millis(retention)),
            // A crash is remembered for as long as without a person.
            _ => (0, engine.settings().policy.unfinished_ttl(true).max(millis(retention))),
        };
        let mut request = Resolve { identity: identity.clone(), fence, resolution, ttl };
        let (limit, mut unmatched) = (engine.store().timeout_for(bytes), ResolveReply::Absent);
        // During a migration, the fencing token tells which record is meant.
        for (holder, stored) in engine.records_of(identity) {
            request.identity = stored;
            match holder.ask("resolve", identity, limit, |store| store.resolve(&request)).await? {
                ResolveReply::Absent => {}
                ResolveReply::Changed => unmatched = ResolveReply::Changed,
                reply => return Ok((reply, holder.clone(), request.identity)),
            }
        }
        Ok((unmatched, engine.clone(), request.identity))
    }
}
