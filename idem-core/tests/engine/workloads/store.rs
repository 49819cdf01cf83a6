//! A simulated remote store. Like a real one, it applies requests whose futures were dropped, and not always in order.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use idem_core::protocol::{
    Claim, ClaimReply, Complete, CompleteReply, InspectReply, List, Page, Release, ReleaseReply, Renew, RenewReply,
    Resolve, ResolveReply,
};
use idem_core::store::StoreError;
use idem_core::{Identity, MemoryStore, Store};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep_until};

use super::service::{Faults, Link};

/// A claim and a result, or two lookups in the other store of a migration.
const REQUESTS_PER_CALL: u32 = 2;

#[derive(Debug, Clone)]
pub(super) struct RemoteStore(Arc<Server>);

#[derive(Debug)]
struct Server {
    memory: MemoryStore,
    origin: Instant,
    link: Link,
    faults: Faults,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: StdRng,
    /// When the server has served all the requests that it has accepted.
    idle_at: Duration,
    last_applied_at: Duration,
    has_client_exited: bool,
    traffic: Traffic,
}

/// What was sent to a store.
#[derive(Debug, Clone, Default)]
pub(super) struct Traffic {
    /// The keys for which a claim was sent, even if it was lost.
    pub(super) claimed: HashSet<Identity>,
    /// The number of requests that overtook an earlier one.
    pub(super) reordered: usize,
}

/// The fate of a request that was sent.
struct Schedule {
    /// `None` if the server dies first.
    applied_at: Option<Duration>,
    /// When the client gets the reply, or sees its connection reset.
    ends_at: Duration,
    is_reset: bool,
}

impl RemoteStore {
    pub(super) fn new(seed: u64, origin: Instant, link: Link, faults: Faults) -> Self {
        let state = State {
            rng: StdRng::seed_from_u64(seed),
            idle_at: Duration::ZERO,
            last_applied_at: Duration::ZERO,
            has_client_exited: false,
            traffic: Traffic::default(),
        };
        Self(Arc::new(Server { memory: MemoryStore::new(), origin, link, faults, state: Mutex::new(state) }))
    }

    /// Simulates the exit of the client's process: it sends nothing more, but what it has sent is still applied.
    pub(super) fn on_client_exit(&self) {
        self.0.state().has_client_exited = true;
    }

    /// Waits until every request that was sent has been applied.
    pub(super) async fn drain(&self) {
        let last = self.0.state().last_applied_at;
        sleep_until(self.0.origin + last + Duration::from_millis(2)).await;
    }

    pub(super) fn traffic(&self) -> Traffic {
        self.0.state().traffic.clone()
    }

    /// Sends a request, which `apply` applies in a task of its own so that the caller cannot cancel it.
    async fn send<R, F>(
        &self,
        claimed: Option<&Identity>,
        apply: impl FnOnce(Arc<Server>) -> F,
    ) -> Result<R, StoreError>
    where
        R: Send + 'static,
        F: Future<Output = Result<R, StoreError>> + Send + 'static,
    {
        let schedule = self.0.accept(claimed)?;
        let origin = self.0.origin;
        let request = apply(Arc::clone(&self.0));
        let reply = schedule.applied_at.map(|at| {
            tokio::spawn(async move {
                sleep_until(origin + at).await;
                request.await
            })
        });
        sleep_until(origin + schedule.ends_at).await;
        match reply {
            Some(reply) if !schedule.is_reset => reply.await.expect("the in-memory store does not panic"),
            _ => Err(StoreError::Ambiguous("connection reset".into())),
        }
    }
}

impl Server {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no request panics")
    }

    /// Queues a request that is sent now, unless the connection is refused.
    fn accept(&self, claimed: Option<&Identity>) -> Result<Schedule, StoreError> {
        let now = self.origin.elapsed();
        let mut state = self.state();
        if state.has_client_exited || self.faults.outage.as_ref().is_some_and(|outage| outage.contains(&now)) {
            return Err(StoreError::Unavailable("connection refused".into()));
        }
        state.traffic.claimed.extend(claimed.cloned());

        let one_way = self.link.round_trip / 2;
        let service_time = Duration::from_secs(1) / (self.link.capacity * REQUESTS_PER_CALL);
        let served_at = self.after_stalls(state.idle_at.max(now + one_way)) + service_time;
        let applied_at = served_at + self.link.jitter.mul_f64(state.rng.random());
        let replied_at = applied_at + one_way;

        let dies_at = self.faults.outage.as_ref().map(|outage| outage.start).filter(|start| now < *start);
        let dies_at = dies_at.unwrap_or(Duration::MAX);
        let is_applied = applied_at < dies_at;
        state.idle_at = served_at.min(dies_at);
        if is_applied {
            state.traffic.reordered += usize::from(applied_at < state.last_applied_at);
            state.last_applied_at = state.last_applied_at.max(applied_at);
        }
        Ok(Schedule {
            applied_at: is_applied.then_some(applied_at),
            ends_at: replied_at.min(dies_at),
            is_reset: replied_at >= dies_at,
        })
    }

    /// Returns the first time from `at` on at which the server is not stalled.
    fn after_stalls(&self, at: Duration) -> Duration {
        self.faults.stalls.iter().fold(at, |at, stall| if stall.contains(&at) { stall.end } else { at })
    }
}

impl Store for RemoteStore {
    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        let sent = request.clone();
        self.send(Some(&request.identity), |server| async move { server.memory.claim(&sent).await }).await
    }

    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        let sent = request.clone();
        self.send(None, |server| async move { server.memory.renew(&sent).await }).await
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        let sent = request.clone();
        self.send(None, |server| async move { server.memory.complete(&sent).await }).await
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        let sent = request.clone();
        self.send(None, |server| async move { server.memory.release(&sent).await }).await
    }

    async fn inspect(&self, identity: &Identity) -> Result<InspectReply, StoreError> {
        let sent = identity.clone();
        self.send(None, |server| async move { server.memory.inspect(&sent).await }).await
    }

    // Calls use neither of the remaining requests, so they bypass the network.

    async fn resolve(&self, request: &Resolve) -> Result<ResolveReply, StoreError> {
        self.0.memory.resolve(request).await
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        self.0.memory.list(request).await
    }
}
