//! The environment that crash tests and duplicate tests share.

use std::fmt;
use std::time::Duration;

use idem_core::macros::RuntimeEngine;
use idem_core::{Engine, EngineBuilder, MemoryStore};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::failure::Failure;
use crate::faults::Faults;
use crate::point::Point;
use crate::store::FaultyStore;

const TIME_LIMIT: Duration = Duration::from_secs(3600);
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Runs a handler many times, with crashes or duplicates, against fresh state `S` and a fresh in-memory engine.
///
/// The state stands for everything that outlives your process, such as a database or a payment provider.
///
/// A simulation creates its own runtimes, which have a paused clock and no I/O driver. Use it in a plain `#[test]`
/// with in-memory fakes. A call that takes more than an hour of simulated time fails the test. Background tasks get
/// ten simulated seconds to finish before the state is checked.
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation<'a, S> {
    setup: Box<dyn Fn(&Engine) -> S + 'a>,
    configure: Box<dyn Fn(EngineBuilder) -> EngineBuilder + 'a>,
}

impl<'a, S> Simulation<'a, S> {
    /// Creates a simulation that calls `setup` at the start of each run.
    ///
    /// Annotated functions find the engine automatically, also in spawned tasks. `setup` receives it for code that
    /// takes an engine explicitly, such as the HTTP layer.
    pub fn new(setup: impl Fn(&Engine) -> S + 'a) -> Self {
        Self { setup: Box::new(setup), configure: Box::new(|builder| builder) }
    }

    /// Configures the engine, for example with your production policy.
    pub fn engine(self, configure: impl Fn(EngineBuilder) -> EngineBuilder + 'a) -> Self {
        let earlier = self.configure;
        Self { setup: self.setup, configure: Box::new(move |builder| configure(earlier(builder))) }
    }

    pub(crate) fn start(&self) -> Result<(Process, S), Failure> {
        if Handle::try_current().is_ok() {
            return Err(Failure("a simulation creates its own runtimes: use `#[test]`, not `#[tokio::test]`".into()));
        }
        let store = FaultyStore::new(MemoryStore::new());
        let faults = store.faults();
        let engine = (self.configure)(Engine::builder(store)).build();
        let process = Process::new(engine.map_err(|error| Failure(format!("invalid engine: {error}")))?, faults)?;
        let state = process.run(async { (self.setup)(&process.engine) })?;
        Ok((process, state))
    }
}

impl<S> fmt::Debug for Simulation<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").finish_non_exhaustive()
    }
}

/// A simulated process. Dropping it ends all its tasks, including the engine's deferred writes.
pub(crate) struct Process {
    runtime: Runtime,
    engine: Engine,
    faults: Faults,
    _registration: RuntimeEngine,
}

impl Process {
    fn new(engine: Engine, faults: Faults) -> Result<Self, Failure> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            // Return to the main future after each task, so that no other task runs after a crash.
            .event_interval(1)
            .on_thread_park(|| _ = Point::Idle.reach())
            .build()
            .map_err(|error| Failure(format!("cannot create a runtime: {error}")))?;
        let registration = RuntimeEngine::new(runtime.handle(), engine.clone());
        Ok(Self { runtime, engine, faults, _registration: registration })
    }

    pub(crate) fn run<F: Future>(&self, future: F) -> Result<F::Output, Failure> {
        Failure::catch(|| self.runtime.block_on(async { timeout(TIME_LIMIT, future).await }))?
            .map_err(|_| Failure("the call did not finish within an hour of simulated time".into()))
    }

    /// Lets background tasks finish.
    pub(crate) fn settle(&self) {
        self.runtime.block_on(async { sleep(SETTLE_TIME).await });
    }

    /// Kills this process and starts another one once all leases have expired.
    pub(crate) fn restart(self) -> Result<Self, Failure> {
        // The store rounds leases up by a few milliseconds.
        let downtime = self.faults.longest_lease() + Duration::from_millis(10);
        let restart_at = self.run(async { Instant::now() + downtime })?;
        drop(self.runtime);
        let next = Self::new(self.engine, self.faults)?;
        next.runtime.block_on(async { sleep_until(restart_at).await });
        Ok(next)
    }
}
