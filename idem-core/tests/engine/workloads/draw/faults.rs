//! Draws the pauses of processes and the faults of servers.
//!
//! A fault at a random time rarely exposes a race, so most of them begin near a *moment*: the start or end of
//! a process, a wave of calls, or the end of a pause.

use std::ops::Range;
use std::time::Duration;

use super::super::service::{Fault, FaultKind, Load, OLD_SERVER, Operation, Process, Service, overlaps};
use super::{Draw, Ingredient};

const MAX_FLAPS: usize = 6;

impl Draw {
    pub(super) fn add_pauses(&mut self, service: &mut Service) {
        if self.has(Ingredient::Freeze) {
            let start = self.random.percent_of(self.end, 10..=35);
            let end = start + self.random.percent_of(self.lease, 150..=250);
            add_pause(service, start..end);
        }
        let blocks = if self.has(Ingredient::Block) { self.random.number(1..=2) } else { 0 };
        for _ in 0..blocks {
            let start = if self.random.chance(70) {
                let lag = self.random.pick(&[0..=0, 0..=200]);
                self.random.pick(&moments(service)) + self.random.percent_of(service.backend.latency(), lag)
            } else {
                self.random.percent_of(self.end, 5..=70)
            };
            // Blocking code takes as long under any `store_timeout`.
            let unit = self.random.pick(&[self.timeout, self.timeout, Duration::from_secs(1)]);
            add_pause(service, start..start + self.random.percent_of(unit, 30..=200));
        }
    }

    pub(super) fn add_faults(&mut self, service: &mut Service) {
        let mut servers: Vec<_> = (0..service.backend.shards).collect();
        servers.extend(self.has(Ingredient::Migration).then_some(OLD_SERVER));
        let server = self.random.pick(&servers);
        for (kind, period) in self.timed_faults(service) {
            add_fault(service, Fault { server, kind, period });
        }
        for (kind, length) in self.faults(service) {
            let server = self.random.pick(&servers);
            let start = self.start_of_fault(service);
            add_fault(service, Fault { server, kind, period: start..start + length });
        }
        service.faults.sort_by_key(|fault| fault.period.start);
    }

    /// Returns the faults of one server that are tied to the end of a pause or to a wave.
    fn timed_faults(&mut self, service: &Service) -> Vec<(FaultKind, Range<Duration>)> {
        let mut faults = Vec::new();
        if self.has(Ingredient::RoughThaw) {
            for thaw in thaws(service) {
                faults
                    .push((FaultKind::Down, thaw.saturating_sub(self.timeouts(1..=20))..thaw + self.timeouts(0..=300)));
            }
        }
        if self.has(Ingredient::Flapping) {
            for wave in service.operations.first().into_iter().flat_map(waves).take(MAX_FLAPS) {
                let kind = self.random.pick(&[FaultKind::Down, FaultKind::Stall]);
                faults.push((kind, wave.saturating_sub(self.timeouts(1..=3))..wave + self.timeouts(30..=100)));
            }
        }
        faults
    }

    /// Returns the kinds of the faults, with their lengths.
    fn faults(&mut self, service: &Service) -> Vec<(FaultKind, Duration)> {
        let mut faults = Vec::new();
        if self.has(Ingredient::LongOutage) {
            let kind = self.random.pick(&[FaultKind::Stall, FaultKind::Partition, FaultKind::Down]);
            let length = self.random.percent_of(self.lease, 50..=160).max(self.timeouts(300..=500));
            faults.push((kind, length));
        }
        if self.has(Ingredient::Slow) {
            // The server still serves the requests of all processes within one timeout.
            let busy = service.backend.time_for(64 * u32::try_from(service.processes.len()).expect("a few"));
            let factor = u32::try_from(self.timeouts(60..=80).as_micros() / busy.as_micros()).expect("a small factor");
            faults.push((FaultKind::Slow(factor.max(1)), self.timeouts(300..=800)));
        }
        let refusal = self.random.pick(&[FaultKind::Denied, FaultKind::Misconfigured, FaultKind::Corrupt]);
        let kinds = [
            (Ingredient::Down, FaultKind::Down, [0..=0, 10..=100, 100..=280]),
            (Ingredient::Stall, FaultKind::Stall, [10..=40, 40..=65, 65..=250]),
            (Ingredient::Partition, FaultKind::Partition, [5..=50, 50..=100, 100..=280]),
            (Ingredient::Delay, FaultKind::Delay(self.timeouts(10..=150)), [30..=60, 60..=120, 120..=200]),
            (Ingredient::Failover, FaultKind::Failover, [5..=30, 30..=100, 100..=200]),
            (Ingredient::Full, FaultKind::Full, [30..=100, 100..=200, 200..=400]),
            (Ingredient::Refusals, refusal, [30..=100, 100..=200, 200..=400]),
        ];
        for (ingredient, kind, lengths) in kinds {
            let count = if self.has(ingredient) { self.random.number(1..=2) } else { 0 };
            for _ in 0..count {
                let percent = self.random.pick(&lengths);
                faults.push((kind, self.timeouts(percent)));
            }
        }
        faults
    }

    fn start_of_fault(&mut self, service: &Service) -> Duration {
        if let Some(previous) = service.faults.last().filter(|_| self.random.chance(15)) {
            // A server that has failed often fails again soon afterwards.
            return previous.period.end + self.timeouts(1..=20);
        }
        let thaws = thaws(service);
        let moment = if !thaws.is_empty() && self.random.chance(20) {
            self.random.pick(&thaws)
        } else if self.random.chance(if self.has(Ingredient::Waves) { 90 } else { 30 }) {
            self.random.pick(&moments(service))
        } else {
            self.random.percent_of(self.end, 3..=85)
        };
        // The fault either precedes the requests of that moment, or catches them in flight.
        if self.random.chance(60) {
            moment.saturating_sub(self.timeouts(0..=10))
        } else {
            moment + self.random.percent_of(service.backend.latency(), 0..=200)
        }
    }
}

/// Adds a pause to the first process that has room for it.
fn add_pause(service: &mut Service, pause: Range<Duration>) {
    let has_room = |process: &&mut Process| {
        let is_free = process.pauses.iter().all(|other| !overlaps(other, &pause));
        is_free && process.period.start <= pause.start && pause.end < process.period.end
    };
    if let Some(process) = service.processes.iter_mut().find(has_room) {
        process.pauses.push(pause);
    }
}

/// Adds a fault, unless its server has another at that time.
fn add_fault(service: &mut Service, fault: Fault) {
    if service.faults.iter().all(|other| other.server != fault.server || !overlaps(&other.period, &fault.period)) {
        service.faults.push(fault);
    }
}

fn moments(service: &Service) -> Vec<Duration> {
    let mut moments: Vec<_> = service.processes.iter().flat_map(|it| [it.period.start, it.period.end]).collect();
    moments.extend(service.operations.iter().flat_map(waves));
    let batches = service.operations.iter().filter(|operation| matches!(operation.load, Load::Batch { .. }));
    moments.extend(batches.map(|batch| batch.period.start + service.timeout));
    moments
}

fn waves(operation: &Operation) -> Vec<Duration> {
    let Load::Waves { every, .. } = operation.load else { return Vec::new() };
    (0..u32::MAX).map(|wave| every * wave).take_while(|at| *at < operation.period.end).collect()
}

fn thaws(service: &Service) -> Vec<Duration> {
    service.processes.iter().flat_map(|process| &process.pauses).map(|pause| pause.end).collect()
}
