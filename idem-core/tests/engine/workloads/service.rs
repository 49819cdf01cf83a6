//! Draws a service from a seed. All times are measured from the start of the simulation.

use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use idem_core::{OnOutage, Policy};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// When the service starts. Until then, its predecessor finishes some calls.
pub(super) const START: Duration = Duration::from_secs(1);
/// Callers allow one `store_timeout` beyond their body, as `docs/guarantees.md` advises.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// A call may wait this many times as long as the store needs for all the calls that batches run at a time.
const QUEUE_MARGIN: u32 = 2;
/// Each of the two or fewer endpoints uses at most this share of the capacity, so together they stay well below it.
const MAX_ENDPOINT_PERCENT: u32 = 15;
/// These limit the cost of a simulation on a fast store.
const MAX_RATE: u32 = 40;
const MAX_BATCH: u32 = 1000;

pub(super) struct Service {
    pub(super) seed: u64,
    pub(super) link: Link,
    pub(super) migration: Option<Migration>,
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) batches: Vec<Batch>,
    pub(super) faults: Faults,
    pub(super) shutdown: Shutdown,
}

/// The performance of each store.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    /// First calls per second. Each takes two requests per store.
    pub(super) capacity: u32,
    pub(super) round_trip: Duration,
    /// Each request is delayed by up to this much, so that it can be overtaken by one on another connection.
    pub(super) jitter: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Migration {
    /// New keys are still claimed in the old store.
    Overlap,
    Moved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    Default,
    AtMostOnce,
    RunUnprotected,
}

/// An operation whose calls arrive independently of each other and have a deadline. Some of them are duplicates.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) name: &'static str,
    pub(super) protection: Protection,
    pub(super) body: Duration,
    /// Calls per second.
    pub(super) rate: u32,
    pub(super) deadline: Duration,
    /// The share of the callers that disconnect early.
    pub(super) disconnect_percent: u32,
}

/// An operation that works through a list of keys, without a deadline.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    pub(super) name: &'static str,
    pub(super) protection: Protection,
    pub(super) body: Duration,
    pub(super) start: Duration,
    pub(super) size: u32,
    /// `None` for a burst, which starts all its calls at once and so exceeds the capacity.
    pub(super) concurrency: Option<u32>,
    /// Whether the batch is the body of an idempotent job.
    pub(super) is_nested: bool,
    pub(super) cancelled_at: Option<Duration>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Faults {
    /// Whether the faults affect the old store of a migration instead of the new one.
    pub(super) are_in_old_store: bool,
    /// When the store accepts requests but serves none, in order.
    pub(super) stalls: Vec<Range<Duration>>,
    /// When the store refuses connections. It keeps its data.
    pub(super) outage: Option<Range<Duration>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Shutdown {
    pub(super) at: Duration,
    /// Whether the service drops its running calls first, instead of letting them finish.
    pub(super) cancels_calls: bool,
}

/// What kind of batch to draw.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Flat,
    Nested,
    /// Flat or nested, and often a burst or cancelled.
    Any,
}

/// What kind of faults to draw.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Stalls,
    /// An outage, which often follows a stall.
    Outage,
}

impl Service {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let link = Link::draw(rng);
        let migration = pick(rng, &[None, None, None, None, Some(Migration::Overlap), Some(Migration::Moved)]);

        // The main ingredients rotate with the seed, so that any twelve consecutive seeds have all their combinations.
        let shape = rotate(seed, &[Shape::Nested, Shape::Flat, Shape::Nested, Shape::Any]);
        let fault = rotate(seed, &[Fault::None, Fault::Stalls, Fault::Outage]);

        let mut batches = vec![Batch::draw(rng, "import", link, shape)];
        if rng.random_bool(0.25) {
            batches.push(Batch::draw(rng, "export", link, Shape::Any));
        }
        let allowance = allowance(link, &batches);
        let endpoint_names = &["charge", "notify"][..rng.random_range(1..=2)];
        let mut endpoints: Vec<_> =
            endpoint_names.iter().map(|name| Endpoint::draw(rng, name, link, allowance)).collect();
        if fault == Fault::Outage && rng.random_bool(0.7) {
            endpoints[0].protection = Protection::RunUnprotected;
        }

        // About half of the shutdowns interrupt the first batch.
        let batch_millis = u64::from(batches[0].size * 1000 / link.capacity);
        let at = batches[0].start + millis(rng, batch_millis * 2 / 3..=batch_millis + 1000);
        let shutdown = Shutdown { at, cancels_calls: rng.random_bool(0.5) };
        let faults = Faults::draw(rng, fault, shutdown.at, migration.is_some());
        Self { seed, link, migration, endpoints, batches, faults, shutdown }
    }

    /// Returns how long a call may take beyond its body, unless there is a fault or a burst.
    pub(super) fn allowance(&self) -> Duration {
        allowance(self.link, &self.batches)
    }
}

fn allowance(link: Link, batches: &[Batch]) -> Duration {
    let concurrent_calls: u32 = batches.iter().filter_map(|batch| batch.concurrency).sum();
    let queue = Duration::from_secs(concurrent_calls.into()) / link.capacity;
    STORE_TIMEOUT + QUEUE_MARGIN * queue
}

impl Link {
    fn draw(rng: &mut StdRng) -> Self {
        let capacities = pick(rng, &[150..=200, 150..=200, 150..=200, 200..=600, 600..=5000]);
        let round_trips = pick(rng, &[0..=2, 2..=10, 10..=60]);
        Self {
            capacity: rng.random_range(capacities),
            round_trip: millis(rng, round_trips),
            jitter: millis(rng, 1..=30),
        }
    }
}

impl Protection {
    fn draw(rng: &mut StdRng) -> Self {
        pick(rng, &[Self::Default, Self::AtMostOnce, Self::RunUnprotected])
    }

    pub(super) fn policy(self) -> Policy {
        match self {
            Self::Default => Policy::inherit(),
            Self::AtMostOnce => Policy::inherit().at_most_once(),
            Self::RunUnprotected => Policy::inherit().on_outage(OnOutage::RunUnprotected),
        }
    }
}

impl Endpoint {
    fn draw(rng: &mut StdRng, name: &'static str, link: Link, allowance: Duration) -> Self {
        let body = draw_body(rng);
        let max_rate = MAX_RATE.min(link.capacity * MAX_ENDPOINT_PERCENT / 100);
        Self {
            name,
            protection: Protection::draw(rng),
            body,
            rate: rng.random_range(5..=max_rate),
            deadline: body + allowance + millis(rng, 10..=2000),
            disconnect_percent: pick(rng, &[0, 2, 5]),
        }
    }
}

impl Batch {
    fn draw(rng: &mut StdRng, name: &'static str, link: Link, shape: Shape) -> Self {
        let is_any = shape == Shape::Any;
        let calls_in = |millis: u32| link.capacity * millis / 1000;
        let start = START + millis(rng, 0..=1000);
        let size = calls_in(rng.random_range(4000..=6000)).min(MAX_BATCH);
        let queue_millis = pick(rng, &[100..=600, 600..=1000, 600..=1000, 600..=1000]);
        let concurrency = calls_in(rng.random_range(queue_millis)).min(size / 4);
        let cancelled_at = start + millis(rng, 0..=3000);
        Self {
            name,
            protection: Protection::draw(rng),
            body: draw_body(rng),
            start,
            size,
            concurrency: if is_any && rng.random_bool(0.6) { None } else { Some(concurrency) },
            is_nested: shape == Shape::Nested || (is_any && rng.random_bool(0.5)),
            cancelled_at: (is_any && rng.random_bool(0.4)).then_some(cancelled_at),
        }
    }
}

impl Faults {
    fn draw(rng: &mut StdRng, fault: Fault, shutdown: Duration, is_migrating: bool) -> Self {
        let mut faults = Self { are_in_old_store: is_migrating && rng.random_bool(0.5), ..Self::default() };
        let last_start = shutdown.as_millis().try_into().expect("a few seconds");
        let mut next = millis(rng, 0..=last_start).max(START);
        let stalls = match fault {
            Fault::None => 0,
            Fault::Stalls => rng.random_range(1..=2),
            Fault::Outage => rng.random_range(0..=2),
        };
        for _ in 0..stalls {
            let lengths = pick(rng, &[50..=450, 50..=450, 450..=1500]);
            let end = next + millis(rng, lengths);
            faults.stalls.push(next..end);
            // A server that has stalled often stalls again or dies soon afterwards.
            let gaps = pick(rng, &[0..=100, 0..=100, 100..=2000]);
            next = end + millis(rng, gaps);
        }
        if fault == Fault::Outage {
            faults.outage = Some(next..next + millis(rng, 200..=3000));
        }
        faults
    }

    pub(super) fn periods(&self) -> impl Iterator<Item = &Range<Duration>> {
        self.stalls.iter().chain(&self.outage)
    }
}

fn draw_body(rng: &mut StdRng) -> Duration {
    let range = pick(rng, &[0..=0, 1..=30, 30..=300]);
    millis(rng, range)
}

fn millis(rng: &mut StdRng, range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range))
}

/// Picks one of `choices`. A choice that is listed twice is twice as likely.
fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

/// Picks the next of `choices` for each consecutive seed.
fn rotate<T: Copy>(seed: u64, choices: &[T]) -> T {
    let index = seed % choices.len() as u64;
    choices[usize::try_from(index).expect("less than the length")]
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  {:?}, migration: {:?}", self.link, self.migration)?;
        for endpoint in &self.endpoints {
            writeln!(f, "  {endpoint:?}")?;
        }
        for batch in &self.batches {
            writeln!(f, "  {batch:?}")?;
        }
        writeln!(f, "  {:?}", self.faults)?;
        writeln!(f, "  {:?}", self.shutdown)
    }
}
