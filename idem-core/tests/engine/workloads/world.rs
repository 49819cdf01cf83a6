//! What the processes of a simulation share, and the order in which they see it.
//!
//! Each process has a thread, a runtime and a paused clock of its own, so that it can be frozen or crash alone. Before
//! it touches the shared state, it waits until no other process is at an earlier time. The order of all interactions
//! therefore depends on the simulated time alone.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::history::History;
use super::provider::Provider;
use super::service::Service;
use super::store::Servers;

pub(super) struct World {
    pub(super) service: Service,
    state: Mutex<State>,
    turn: Condvar,
}

pub(super) struct State {
    /// The time that each process has reached.
    clocks: Vec<Duration>,
    pub(super) servers: Servers,
    pub(super) provider: Provider,
    pub(super) history: History,
}

/// One process's access to the world.
#[derive(Clone)]
pub(super) struct Host {
    world: Arc<World>,
    pub(super) index: usize,
    /// The process's own clock when it started.
    started: Instant,
}

/// Lets the other processes continue once a process has ended, even by a panic.
pub(super) struct Presence<'a>(&'a World, usize);

impl World {
    pub(super) fn new(service: Service) -> Arc<Self> {
        let state = State {
            clocks: service.processes.iter().map(|process| process.period.start).collect(),
            servers: Servers::new(&service),
            provider: Provider::default(),
            history: History::new(service.processes.len()),
        };
        Arc::new(Self { service, state: Mutex::new(state), turn: Condvar::new() })
    }

    pub(super) fn presence(&self, process: usize) -> Presence<'_> {
        Presence(self, process)
    }

    /// Lets the servers apply the requests that are still in transit, and returns the complete history.
    pub(super) fn finish(&self) -> History {
        let state = &mut *self.lock();
        state.servers.catch_up(Duration::MAX, &mut state.history);
        std::mem::take(&mut state.history)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the process whose turn it is.
    fn earliest(&self) -> usize {
        (0..self.clocks.len()).min_by_key(|process| self.clocks[*process]).expect("a service has a process")
    }
}

impl Host {
    /// Must be called on the process's runtime, when it starts.
    pub(super) fn new(world: Arc<World>, index: usize) -> Self {
        Self { world, index, started: Instant::now() }
    }

    pub(super) fn service(&self) -> &Service {
        &self.world.service
    }

    pub(super) fn now(&self) -> Duration {
        self.start() + self.started.elapsed()
    }

    pub(super) async fn sleep_until(&self, at: Duration) {
        if at > self.now() {
            tokio::time::sleep_until(self.started + at.saturating_sub(self.start())).await;
        }
    }

    /// Returns the shared state as it is now. Blocking the thread until then takes no simulated time.
    pub(super) fn enter(&self) -> MutexGuard<'_, State> {
        let now = self.now();
        let mut state = self.world.lock();
        state.clocks[self.index] = now;
        if state.earliest() != self.index {
            self.world.turn.notify_all();
            let turn = self.world.turn.wait_while(state, |state| state.earliest() != self.index);
            state = turn.unwrap_or_else(PoisonError::into_inner);
        }
        let State { servers, history, .. } = &mut *state;
        servers.catch_up(now, history);
        state
    }

    fn start(&self) -> Duration {
        self.service().processes[self.index].period.start
    }
}

impl Drop for Presence<'_> {
    fn drop(&mut self) {
        let Self(world, process) = self;
        world.lock().clocks[*process] = Duration::MAX;
        world.turn.notify_all();
    }
}
