//! Draws the operations of a service, with their callers.

use std::time::Duration;

use super::super::service::{Backend, BatchKind, Callers, Client, Load, Operation, Plan, Setting};
use super::{AMPLE_LIMIT, Draw, Ingredient};

const ENDPOINTS: [&str; 3] = ["charge", "notify", "ship"];
/// The first endpoint has every ingredient that is switched on. The other operations have each with this chance.
const ADOPTION_PERCENT: u32 = 70;
/// An endpoint has about this many keys, however long the service runs.
const MAX_KEYS: u32 = 60;
const MAX_WAVES: u32 = 10;
/// Together, the endpoints stay well below the store's capacity, even with their duplicates.
const MAX_LOAD_PERCENT: u32 = 12;
/// A burst has more calls than admission control lets in at once.
const MIN_BURST: u32 = 100;
const MISHAPS: [Plan; 6] =
    [Plan::LosesReply, Plan::Errs, Plan::Declines, Plan::FailsForGood, Plan::IsInDoubt, Plan::Panics];

impl Draw {
    pub(super) fn operations(&mut self, backend: Backend) -> Vec<Operation> {
        let count = self.random.pick(&[1, 1, 2, 2, 3]);
        let waves = self.has(Ingredient::Waves).then(|| self.timeouts(250..=400).max(self.end / MAX_WAVES));
        let endpoint = |name: &&'static str| self.endpoint(name, backend, count, waves);
        let mut operations: Vec<_> = ENDPOINTS[..count as usize].iter().map(endpoint).collect();
        if self.has(Ingredient::HotKey) {
            let hot = self.operation("hot");
            let shortest_interval = backend.time_for(hot.cost() * 100 / MAX_LOAD_PERCENT);
            let load = Load::HotKey(self.timeouts(5..=20).max(shortest_interval));
            operations.push(Operation { load, mishaps: Vec::new(), ..hot });
        }
        for (size, name) in
            [(Ingredient::SmallJob, "job"), (Ingredient::Batch, "import"), (Ingredient::Burst, "export")]
        {
            operations.extend(self.has(size).then(|| self.batch(name, backend, size)));
        }
        if self.has(Ingredient::Surge) {
            operations.push(self.surge(backend));
        }
        operations
    }

    fn adopts(&mut self, ingredient: Ingredient) -> bool {
        self.has(ingredient) && self.random.chance(self.adoption_percent)
    }

    /// Draws an operation with a light load and patient callers.
    fn operation(&mut self, name: &'static str) -> Operation {
        let settings = self.settings();
        let body = self.random.pick(&[0..=0, 1..=5, 5..=40]);
        let mut mishaps = MISHAPS.to_vec();
        mishaps.retain(|_| self.random.chance(50));
        if settings.contains(&Setting::ProviderKey) {
            mishaps.extend([Plan::Declines, Plan::Errs]);
        }
        Operation {
            name,
            settings,
            body: self.timeouts(body),
            long_body: None,
            mishaps: if self.adopts(Ingredient::Mishaps) { mishaps } else { Vec::new() },
            load: Load::Steady(self.end / MAX_KEYS),
            period: Duration::ZERO..self.end + self.timeout / 5,
            callers: Callers::default(),
        }
    }

    fn settings(&mut self) -> Vec<Setting> {
        let mut settings = Vec::new();
        let fails_open = self.adopts(Ingredient::RunUnprotected);
        if self.adopts(Ingredient::AtMostOnce) && !(fails_open && self.random.chance(30)) {
            settings.push(Setting::AtMostOnce);
            if self.adopts(Ingredient::Recover) {
                settings.push(Setting::Recover);
                let delay = self.timeouts(0..=200);
                settings.extend(self.adopts(Ingredient::RecoverAfter).then_some(Setting::RecoverAfter(delay)));
            }
        } else if fails_open {
            settings.push(Setting::RunUnprotected);
        }
        let optional = [
            (Ingredient::RefuseOnCrash, Setting::RefuseOnCrash),
            (Ingredient::ShortLease, Setting::Lease(self.lease)),
            (Ingredient::Wait, Setting::Wait(self.timeouts(50..=500))),
            (Ingredient::MaxAttempts, Setting::MaxAttempts(self.random.number(1..=3))),
            (Ingredient::MaxRun, Setting::MaxRun(self.random.percent_of(self.lease, 50..=120))),
            (Ingredient::CancelOn, self.random.pick(&[Setting::CancelOnExpiry, Setting::NeverCancel])),
            (Ingredient::FailUnrecorded, Setting::FailUnrecorded),
            (Ingredient::DiscardResult, Setting::DiscardResult),
            (Ingredient::Replicated, Setting::Replicated(self.timeout / 10)),
            (Ingredient::Detach, Setting::Detach),
            (Ingredient::ProviderKey, Setting::ProviderKey),
            (Ingredient::LargeResult, Setting::LargeResult),
        ];
        for (ingredient, setting) in optional {
            settings.extend(self.adopts(ingredient).then_some(setting));
        }
        settings
    }

    /// Draws one of `count` endpoints. With `waves`, all of them are idle in between.
    fn endpoint(&mut self, name: &'static str, backend: Backend, count: u32, waves: Option<Duration>) -> Operation {
        let mut operation = self.operation(name);
        let shortest_interval = backend.time_for(operation.cost() * count * 100 / MAX_LOAD_PERCENT);
        let interval = self.random.percent_of(self.end / MAX_KEYS, 80..=200).max(shortest_interval);
        let sizes = if self.has(Ingredient::Crowds) { 80..=100 } else { 3..=24 };
        operation.load = match waves {
            Some(every) => Load::Waves { size: self.random.number(sizes) / count + 1, every },
            None => Load::Steady(interval),
        };
        if self.adopts(Ingredient::LongBodies) {
            operation.long_body = Some(self.random.percent_of(self.lease, 60..=300));
        }
        operation.callers = self.callers(&operation);
        self.adoption_percent = ADOPTION_PERCENT;
        operation
    }

    fn callers(&mut self, operation: &Operation) -> Callers {
        let polled_every = self.adopts(Ingredient::LatePolling).then(|| {
            let (unit, percent) =
                self.random.pick(&[(self.timeout, 10..=50), (self.timeout, 50..=250), (self.lease, 70..=130)]);
            self.random.percent_of(unit, percent)
        });
        let deadline = operation.body + operation.wait() + self.timeouts(100..=500);
        Callers {
            deadline: (polled_every.is_none() && self.random.chance(60)).then_some(deadline),
            duplicate_percent: self.random.pick(&[30, 50, 70]),
            mismatch_percent: if self.adopts(Ingredient::Mismatches) { 20 } else { 0 },
            disconnect_percent: if self.adopts(Ingredient::Disconnects) { self.random.pick(&[3, 10]) } else { 0 },
            polled_every: polled_every.filter(|_| !operation.has(Setting::Detach)),
        }
    }

    fn batch(&mut self, name: &'static str, backend: Backend, ingredient: Ingredient) -> Operation {
        let mut operation = self.operation(name);
        let kind = self.random.pick(&[BatchKind::Flat, BatchKind::Nested, BatchKind::Payout]);
        if kind != BatchKind::Flat {
            // A panic would end the whole job, and so would a limit on its time.
            operation.mishaps.retain(|plan| *plan != Plan::Panics);
            operation.settings.retain(|setting| !matches!(setting, Setting::MaxRun(_)));
        }
        let per_timeout = self.calls_per_timeout(operation.cost(), backend);
        let mut share = |percent| (per_timeout * self.random.number(percent) / 100).max(1);
        let (size, width) = match ingredient {
            Ingredient::SmallJob => (share(10..=30), share(1..=2)),
            Ingredient::Batch => (share(400..=600), share(20..=100)),
            _ => (share(200..=500).max(MIN_BURST), u32::MAX),
        };
        let width = width.min(size);
        operation.load = Load::Batch { size, width, kind };

        // Some batches are still running at the shutdown, and some are cancelled.
        let is_last = self.random.chance(30);
        let start = if is_last {
            self.end.saturating_sub(self.timeouts(5..=100))
        } else {
            self.random.percent_of(self.end, 0..=70)
        };
        let length = if self.random.chance(20) { self.timeouts(0..=300) } else { AMPLE_LIMIT };
        operation.period = start..start + length;
        operation
    }

    fn surge(&mut self, backend: Backend) -> Operation {
        let mut operation = self.operation("search");
        let processes = if self.has(Ingredient::SecondProcess) && self.has(Ingredient::Pool) { 2 } else { 1 };
        // On a pool, the confirmations of the claim and of the outcome take a connection as other requests do.
        let confirmations = if operation.is_replicated() && backend.client != Client::Multiplexed { 2 } else { 0 };
        let per_timeout = self.calls_per_timeout(operation.cost() + confirmations, backend) * processes;
        operation.load = Load::Surge(self.timeout * 100 / (per_timeout * self.random.number(160..=220)));
        let start = self.timeouts(0..=150);
        operation.period = start..start + self.timeout * 10;
        // The manual recommends another timeout for the requests of provider keys and confirmations.
        let has_further_requests = operation.has(Setting::ProviderKey) || operation.is_replicated();
        let allowance = if has_further_requests { self.timeout } else { Duration::ZERO };
        let deadline = operation.body + self.timeouts(100..=180) + allowance;
        operation.callers = Callers { deadline: Some(deadline), duplicate_percent: 10, ..Callers::default() };
        operation
    }

    /// Returns how many calls of `cost` requests each the store can serve in one `store_timeout`.
    fn calls_per_timeout(&self, cost: u32, backend: Backend) -> u32 {
        let calls = self.timeout.as_micros() * backend.shards as u128 / backend.time_for(cost).as_micros();
        calls.try_into().expect("a few hundred")
    }
}
