//! Runs the processes of a service.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use idem_core::{CachedStore, Engine, Fallback};
use tokio_util::sync::CancellationToken;

use super::history::{Exited, History};
use super::random::Random;
use super::service::{Exit, Load, Service, Stage};
use super::store::RemoteStore;
use super::traffic::{self, Arrival};
use super::world::{Host, World};
use super::{call, settling};

/// The Unix time at which every simulation starts.
const EPOCH: Duration = Duration::from_hours(500_000);
/// The wall clocks of two processes differ by this much, so that their fencing tokens rarely collide.
const CLOCK_SKEW: Duration = Duration::from_micros(200);
const CACHE_BYTES: u64 = 4 << 20;
const CACHE_AGE: Duration = Duration::from_mins(1);

/// A running process.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) host: Host,
    pub(super) engine: Engine,
    /// Cancelled when the process drops its running calls.
    pub(super) cancellation: CancellationToken,
}

/// A simulation that has ended.
pub(super) struct Simulation {
    world: Arc<World>,
    pub(super) history: History,
}

impl Simulation {
    pub(super) fn run(service: Service) -> Self {
        let arrivals = traffic::arrivals(&service);
        let world = World::new(service);
        thread::scope(|scope| {
            for (index, arrivals) in arrivals.into_iter().enumerate() {
                let world = &world;
                scope.spawn(move || {
                    let _presence = world.presence(index);
                    // A crash is the drop of this runtime, with all its tasks.
                    let runtime =
                        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
                    runtime.expect("a runtime").block_on(run(Arc::clone(world), index, arrivals));
                });
            }
        });
        Self { history: world.finish(), world }
    }

    pub(super) fn service(&self) -> &Service {
        &self.world.service
    }
}

async fn run(world: Arc<World>, index: usize, arrivals: Vec<Arrival>) {
    let host = Host::new(world, index);
    let service = host.service();
    let plan = &service.processes[index];
    let seed = Random::new(service.seed, &format!("process {index}")).seed();
    let number = u32::try_from(index).expect("a few processes");
    let skew = CLOCK_SKEW * number + service.clock_offset * (number % 2);
    idem_core::seeded::seed_thread(seed, EPOCH + host.now() + skew);

    let process = Process { engine: engine(&host), host: host.clone(), cancellation: CancellationToken::new() };
    tokio::spawn(serve(process.clone(), arrivals));
    for (operation, batch) in service.operations.iter().enumerate() {
        // A batch runs in the first process that is up when it starts.
        let runner = service.processes.iter().position(|process| process.period.contains(&batch.period.start));
        if matches!(batch.load, Load::Batch { .. }) && runner == Some(index) {
            tokio::spawn(call::batch(process.clone(), operation));
        }
    }
    if let Some(job) = service.settling {
        tokio::spawn(settling::run(process.clone(), job));
    }

    host.sleep_until(plan.period.end).await;
    let stopped_at = host.now();
    let unfinished = match plan.exit {
        Exit::Crash => None,
        Exit::Shutdown { limit, cancels } => {
            if cancels {
                process.cancellation.cancel();
            }
            Some(process.engine.shutdown(limit).await)
        }
    };
    host.enter().history.exits[index] = Exited { has_happened: true, stopped_at, at: host.now(), unfinished };
}

fn engine(host: &Host) -> Engine {
    let service = host.service();
    let stage = service.processes[host.index].stage;
    let store = RemoteStore::new(host, stage == Stage::Old);
    let builder = if service.backend.is_cached {
        Engine::builder(CachedStore::new(store, CACHE_BYTES, CACHE_AGE))
    } else {
        Engine::builder(store)
    };
    let fallback = Fallback::new().store(RemoteStore::new(host, true));
    let builder = match stage {
        Stage::Plain | Stage::Old => builder,
        Stage::Overlap => builder.fallback(fallback.overlap()),
        Stage::Moved => builder.fallback(fallback),
    };
    builder.store_timeout(service.timeout).build().expect("an engine")
}

/// Starts each call in a task of its own, and pauses the process.
///
/// A pause that begins as calls arrive follows their first poll, and precedes the tasks that they spawn.
async fn serve(process: Process, arrivals: Vec<Arrival>) {
    let host = &process.host;
    let mut steps: Vec<_> = arrivals.into_iter().map(|arrival| (arrival.at, Step::Call(arrival))).collect();
    let pauses = &host.service().processes[host.index].pauses;
    steps.extend(pauses.iter().map(|pause| (pause.start, Step::PauseUntil(pause.end))));
    steps.sort_by_key(|(at, _)| *at);
    for (at, step) in steps {
        host.sleep_until(at).await;
        match step {
            Step::Call(arrival) => tokio::spawn(call::request(process.clone(), arrival)),
            // This lets time pass without running any task.
            Step::PauseUntil(end) => tokio::spawn(tokio::time::advance(end.saturating_sub(host.now()))),
        };
    }
}

enum Step {
    Call(Arrival),
    PauseUntil(Duration),
}
