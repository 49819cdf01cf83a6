//! Takes one component through one fault and its repair, and checks what follows.

use std::cell::Cell;
use std::env;
use std::time::Duration;

use idem::metrics::{
    OLDEST_RUNNING_SECONDS, OLDEST_UNRESOLVED_SECONDS, OUTBOX_OLDEST_SECONDS, QUEUE_OLDEST_HANDLER_SECONDS,
    QUEUE_PAUSED, SAMPLER_STARTING, SAMPLER_UP,
};
use idem_queue::QueueError;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use test_support::Proxy;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

use crate::ms;

const MINUTE: Duration = Duration::from_mins(1);
/// The connections that a component may open before its backoff takes effect.
const CONNECTION_BURST: u64 = 45;
const ROUND_TRIPS_PER_SECOND: u64 = 500;
/// A component can end up with more tasks than it had, such as one for each subscription that was still starting.
const SPARE_TASKS: usize = 12;

pub(super) type Gauges = &'static [(&'static str, &'static str)];
pub(super) const ENGINE_GAUGES: Gauges =
    &[(SAMPLER_UP, "1"), (SAMPLER_STARTING, "0"), (OLDEST_RUNNING_SECONDS, "0"), (OLDEST_UNRESOLVED_SECONDS, "0")];
pub(super) const CONSUMER_GAUGES: Gauges = &[(QUEUE_PAUSED, "0"), (QUEUE_OLDEST_HANDLER_SECONDS, "0")];
pub(super) const RELAY_GAUGES: Gauges = &[(OUTBOX_OLDEST_SECONDS, "0")];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Expected {
    /// The fault holds up no work.
    Continues,
    /// The fault holds up work, which finishes after the repair.
    Resumes,
    /// The component ends with an error that has this text. Its successor finishes the work.
    Ends(&'static str),
}

/// A server with one fault.
pub(super) trait Faulty {
    /// Returns how often a component may try to connect during the fault.
    fn connections_per_second(&self) -> u64 {
        1
    }

    /// Returns the proxy that carries the component's connections, and no others.
    fn proxy(&self) -> Option<&Proxy>;

    /// Injects the fault, or repairs it as an operator would.
    async fn set_broken(&self, is_broken: bool);

    fn duration(&self) -> Duration {
        usual_duration()
    }

    /// Returns whether the fault exists before the component starts.
    fn starts_broken(&self) -> bool {
        false
    }
}

/// Makes the server unreachable, or reachable again.
pub(super) fn set_down(proxy: &Proxy, is_down: bool) {
    proxy.refuse(is_down);
    if is_down {
        proxy.cut();
    }
}

pub(super) fn usual_duration() -> Duration {
    Duration::from_secs(env::var("IDEM_FAULT_SECONDS").map_or(10, |seconds| seconds.parse().unwrap()))
}

/// Something that runs until its shutdown, and works on numbered jobs.
pub(super) trait Component {
    /// The gauges that its alerts read, with their normal values.
    const GAUGES: Gauges;
    /// The documented time for which it may hold a job back after the repair.
    const BACKOFF: Duration = Duration::ZERO;
    /// The documented time for which its gauges may outlast its work.
    const GAUGE_DELAY: Duration = Duration::ZERO;
    /// How many jobs arrive during the fault, at most.
    const JOBS: u32 = u32::MAX;

    async fn run(&self, shutdown: &SetOnce<()>) -> Result<(), QueueError>;
    async fn submit(&self, job: u32);
    /// Returns how many of the first `jobs` are unfinished, by the component's own account.
    async fn unfinished(&self, jobs: u32, metrics: &str) -> usize;
    /// Checks the destination of each job.
    async fn audit(&self, jobs: u32);
}

pub(super) async fn drill<C: Component>(component: &C, server: &impl Faulty, expected: Expected) {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let metrics = recorder.handle();
    let drill = Drill { component, server, expected, metrics, jobs: Cell::new(0), has_ended: Cell::new(false) };
    let repaired = SetOnce::new();
    let shutdown = SetOnce::new();
    let service = async {
        if let Expected::Ends(text) = expected {
            let error = component.run(&shutdown).await.unwrap_err();
            assert!(error.to_string().contains(text), "{error}");
            drill.has_ended.set(true);
            repaired.wait().await;
        }
        component.run(&shutdown).await.unwrap();
    };
    let operator = async {
        drill.warm_up().await;
        let tasks = alive_tasks();
        drill.break_and_repair().await;
        repaired.set(()).unwrap();
        within(MINUTE + C::BACKOFF, "the work did not resume", async || drill.is_finished().await).await;
        for (gauge, normal) in C::GAUGES {
            let complaint = format!("{gauge} did not return to {normal}");
            within(MINUTE + C::GAUGE_DELAY, &complaint, async || shows(&drill.metrics, gauge, normal)).await;
        }
        within(MINUTE, "tasks have leaked", async || alive_tasks() <= tasks + SPARE_TASKS).await;
        shutdown.set(()).unwrap();
    };
    tokio::join!(Box::pin(service), Box::pin(operator));
    if let Some(proxy) = server.proxy() {
        within(MINUTE, "a connection has leaked", async || proxy.connections().open == 0).await;
    }
    Box::pin(component.audit(drill.jobs.get())).await;
}

struct Drill<'a, C, S> {
    component: &'a C,
    server: &'a S,
    expected: Expected,
    metrics: PrometheusHandle,
    jobs: Cell<u32>,
    has_ended: Cell<bool>,
}

impl<C: Component, S: Faulty> Drill<'_, C, S> {
    async fn submit(&self) {
        let job = self.jobs.get();
        self.jobs.set(job + 1);
        self.component.submit(job).await;
    }

    async fn is_finished(&self) -> bool {
        self.component.unfinished(self.jobs.get(), &self.metrics.render()).await == 0
    }

    async fn warm_up(&self) {
        if !self.server.starts_broken() {
            self.submit().await;
            within(2 * MINUTE, "the component did not start", async || self.is_finished().await).await;
        }
    }

    /// Submits a job as the fault begins, ten a second while it lasts, and none after its repair.
    async fn break_and_repair(&self) {
        self.submit().await;
        sleep(ms(100)).await;
        self.server.set_broken(true).await;
        let has_traffic = Cell::new(true);
        let traffic = async {
            while has_traffic.get() && self.jobs.get() <= C::JOBS {
                self.submit().await;
                sleep(ms(100)).await;
            }
        };
        let fault = async {
            self.check_rates().await;
            has_traffic.set(false);
            self.check_effect().await;
            self.server.set_broken(false).await;
        };
        tokio::join!(traffic, fault);
    }

    async fn check_rates(&self) {
        let Some(proxy) = self.server.proxy() else { return sleep(self.server.duration()).await };
        let attempts = || proxy.connections().accepted + proxy.connections().refused;
        let started = Instant::now();
        let earlier_attempts = attempts();
        let earlier_round_trips = proxy.round_trips();
        sleep(self.server.duration()).await;
        let connections = attempts() - earlier_attempts;
        let round_trips = proxy.round_trips() - earlier_round_trips;
        let seconds = started.elapsed().as_secs();
        let report = format!("{connections} connections and {round_trips} round trips in {seconds} s");
        assert!(connections <= CONNECTION_BURST + self.server.connections_per_second() * seconds, "{report}");
        assert!(round_trips <= ROUND_TRIPS_PER_SECOND * seconds, "{report}");
    }

    async fn check_effect(&self) {
        match self.expected {
            Expected::Continues => within(MINUTE, "the fault held up work", async || self.is_finished().await).await,
            Expected::Resumes => {
                // A healthy component would finish its last jobs in this time.
                sleep(ms(2000)).await;
                assert!(!self.is_finished().await, "the fault had no effect");
            }
            Expected::Ends(_) => within(2 * MINUTE, "the component did not end", async || self.has_ended.get()).await,
        }
    }
}

async fn within(limit: Duration, complaint: &str, condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(ms(200)).await;
        }
    };
    timeout(limit, waiting).await.expect(complaint);
}

fn alive_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Returns whether `gauge` is exported, and has `value` in every series.
fn shows(metrics: &PrometheusHandle, gauge: &str, value: &str) -> bool {
    let text = metrics.render();
    let series: Vec<_> = text.lines().filter(|line| line.starts_with(gauge)).collect();
    !series.is_empty() && series.iter().all(|line| line.rsplit(' ').next() == Some(value))
}
