//! Draws the calls that arrive at a service. They do not depend on how the engine responds.

use std::time::Duration;

use super::history::Role;
use super::random::Random;
use super::service::{BatchKind, Exit, Load, Operation, Plan, Service};

/// No key has more calls than this, except for a hot one.
const MAX_CALLS_PER_KEY: usize = 8;
const LONG_BODY_PERCENT: u32 = 20;
const POLLING_PERCENT: u32 = 85;
const MISHAP_PERCENT: u32 = 33;

/// A call that is going to be made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: Duration,
    pub(super) operation: usize,
    pub(super) role: Role,
    pub(super) key: u32,
    pub(super) arguments: u32,
    pub(super) work: Duration,
    pub(super) plan: Plan,
    /// How long the caller waits.
    pub(super) patience: Option<Duration>,
}

/// Returns the arrivals of each process in order, except for those of batches.
pub(super) fn arrivals(service: &Service) -> Vec<Vec<Arrival>> {
    let mut by_process = vec![Vec::new(); service.processes.len()];
    for index in 0..service.operations.len() {
        let mut traffic = Traffic::new(service, index);
        for arrival in traffic.arrivals() {
            if let Some(process) = traffic.process_at(arrival.at) {
                by_process[process].push(arrival);
            }
        }
    }
    for arrivals in &mut by_process {
        arrivals.sort_by_key(|arrival| arrival.at);
    }
    by_process
}

/// Returns the calls of the batch that is the operation with this index.
pub(super) fn items(service: &Service, index: usize) -> Vec<Arrival> {
    let mut traffic = Traffic::new(service, index);
    let Load::Batch { size, kind, .. } = traffic.operation.load else { return Vec::new() };
    let role = if kind == BatchKind::Flat { Role::Item } else { Role::Nested };
    let start = traffic.operation.period.start;
    (0..size).map(|key| Arrival { role, ..traffic.call(start, key) }).collect()
}

struct Traffic<'a> {
    service: &'a Service,
    operation: &'a Operation,
    index: usize,
    random: Random,
}

impl<'a> Traffic<'a> {
    fn new(service: &'a Service, index: usize) -> Self {
        let operation = &service.operations[index];
        Self { service, operation, index, random: Random::new(service.seed, operation.name) }
    }

    fn arrivals(&mut self) -> Vec<Arrival> {
        let mut arrivals = Vec::new();
        let mut at = self.operation.period.start;
        let mut keys = 0..;
        while at < self.operation.period.end {
            match self.operation.load {
                Load::Steady(interval) | Load::Surge(interval) => {
                    arrivals.extend(self.calls_of_key(at, keys.next().expect("endless")));
                    at += self.random.up_to(interval * 2);
                }
                Load::Waves { size, every } => {
                    arrivals.extend(keys.by_ref().take(size as usize).flat_map(|key| self.calls_of_key(at, key)));
                    at += every;
                }
                Load::HotKey(interval) => {
                    arrivals.push(self.call(at, 0));
                    at += interval;
                }
                Load::Batch { .. } => break,
            }
        }
        arrivals
    }

    /// Returns a key's first call and its duplicates.
    fn calls_of_key(&mut self, mut at: Duration, key: u32) -> Vec<Arrival> {
        let callers = self.operation.callers;
        let mut calls = vec![self.call(at, key)];
        // The client of a long body keeps asking for its result.
        let is_long = Some(calls[0].work) == self.operation.long_body;
        let percent = if is_long { POLLING_PERCENT } else { callers.duplicate_percent };
        while calls.len() < MAX_CALLS_PER_KEY && self.random.chance(percent) {
            at += self.gap(is_long);
            let arguments = u32::from(self.random.chance(callers.mismatch_percent));
            calls.push(Arrival { arguments, ..self.call(at, key) });
        }
        calls.retain(|call| call.at < self.operation.period.end);
        calls
    }

    /// Returns the time until a duplicate, which races with the last call, retries it soon, or finds its lease expired.
    fn gap(&mut self, is_polling: bool) -> Duration {
        let lease = self.operation.lease();
        if let Load::Waves { every, .. } = self.operation.load {
            return every * self.random.pick(&[0, 1, 1, 2]);
        }
        if is_polling {
            return self.random.percent_of(lease, 20..=80);
        }
        let soon = (self.service.timeout, 10..=200);
        let (unit, percent) =
            self.random.pick(&[(self.operation.body, 0..=100), soon.clone(), soon, (lease, 100..=200)]);
        self.random.percent_of(unit, percent)
    }

    fn call(&mut self, at: Duration, key: u32) -> Arrival {
        let Operation { body, long_body, ref mishaps, callers, .. } = *self.operation;
        let work = long_body.filter(|_| self.random.chance(LONG_BODY_PERCENT)).unwrap_or(body);
        let has_mishap = !mishaps.is_empty() && self.random.chance(MISHAP_PERCENT);
        let plan = if has_mishap { self.random.pick(mishaps) } else { Plan::Succeeds };
        let patience = if self.random.chance(callers.disconnect_percent) {
            let latency = self.service.backend.latency();
            let span = self.random.pick(&[latency, latency * 2 + work]);
            Some(self.random.percent_of(span, 0..=100))
        } else {
            callers.deadline.map(|deadline| deadline + work.saturating_sub(body))
        };
        Arrival { at, operation: self.index, role: Role::Interactive, key, arguments: 0, work, plan, patience }
    }

    /// Chooses a process that takes calls at the given time. Some calls still arrive after a shutdown has begun.
    fn process_at(&mut self, at: Duration) -> Option<usize> {
        let takes_calls = |index: &usize| {
            let process = &self.service.processes[*index];
            let grace = if process.exit == Exit::Crash { Duration::ZERO } else { self.service.timeout / 5 };
            (process.period.start..process.period.end + grace).contains(&at)
        };
        let processes: Vec<_> = (0..self.service.processes.len()).filter(takes_calls).collect();
        (!processes.is_empty()).then(|| self.random.pick(&processes))
    }
}
