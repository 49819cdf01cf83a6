//! The servers: when they apply each request, and what their faults do to it.
//!
//! All faults are known in advance, so a request's fate is decided when it is sent.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use idem_core::Identity;
use idem_core::protocol::{self, ConfirmReply, Found, InspectReply, List, Status, Write};

use super::super::history::{Exchange, History, Version};
use super::super::random::Random;
use super::super::service::{Backend, Fault, FaultKind, SERVERS, Service};
use super::records::{Records, Reply, Request};

/// A result of this many bytes or more costs the server as much as two requests.
const LARGE_RESULT: usize = 512;

pub(in super::super) struct Servers {
    backend: Backend,
    random: Random,
    all: Vec<Server>,
    /// What is going to happen, by time and then in the order in which it was scheduled.
    agenda: BTreeMap<(Duration, usize), Event>,
}

#[derive(Default)]
struct Server {
    /// In order, and without overlaps.
    faults: Vec<Fault>,
    records: Records,
    /// When the server has served all the requests that it has accepted.
    idle_at: Duration,
}

enum Event {
    /// Applies the exchange with this index.
    Apply(usize),
    Failover(Fault),
}

/// What the client sees after it has sent something.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    Reply(Duration),
    Reset(Duration),
    Silence,
}

impl Servers {
    pub(in super::super) fn new(service: &Service) -> Self {
        let server = |index| {
            let faults = service.faults.iter().filter(|fault| fault.server == index).cloned().collect();
            Server { faults, ..Server::default() }
        };
        let failovers = service.faults.iter().filter(|fault| fault.kind == FaultKind::Failover);
        let agenda =
            failovers.map(|fault| ((fault.period.end, usize::MAX - fault.server), Event::Failover(fault.clone())));
        Self {
            backend: service.backend,
            random: Random::new(service.seed, "network"),
            all: (0..SERVERS).map(server).collect(),
            agenda: agenda.collect(),
        }
    }

    /// Applies everything that is due by `now`.
    pub(in super::super) fn catch_up(&mut self, now: Duration, history: &mut History) {
        while let Some(next) = self.agenda.first_entry().filter(|next| next.key().0 <= now) {
            match next.remove_entry() {
                ((at, _), Event::Apply(index)) => self.apply(index, at, history),
                (_, Event::Failover(fault)) => self.fail_over(&fault, history),
            }
        }
    }

    /// Returns the fate of one round trip of a handshake.
    pub(super) fn handshake(&self, server: usize, now: Duration) -> Fate {
        let ends_at = |start| start + self.backend.round_trip;
        let Some(fault) = self.all[server].fault_at(now) else { return Fate::Reply(ends_at(now)) };
        match fault.kind {
            FaultKind::Down => Fate::Reset(ends_at(now)),
            FaultKind::Stall | FaultKind::Partition | FaultKind::Delay(_) => Fate::Reply(ends_at(fault.period.end)),
            _ => Fate::Reply(ends_at(now)),
        }
    }

    /// Returns whether a connection that was open throughout `period` is closed at its end.
    pub(super) fn has_reset(&self, server: usize, period: Range<Duration>) -> bool {
        let server = &self.all[server];
        let is_down = server.fault_at(period.end).is_some_and(|fault| fault.kind == FaultKind::Down);
        is_down || server.next_reset(period.start) <= period.end
    }

    pub(super) fn is_unfinished(&self, server: usize, identity: &Identity) -> bool {
        let stored = self.all[server].records.get(identity, Duration::ZERO);
        stored.is_some_and(|stored| stored.record.state.kept().is_none())
    }

    pub(super) fn list(&self, servers: Range<usize>, request: &List, now: Duration) -> Vec<Found> {
        let prefix = request.name.as_deref().map_or_default(Identity::prefix_of);
        self.all[servers].iter().flat_map(|server| server.records.list(&prefix, now)).collect()
    }

    /// Schedules a request that `process` sends now, and returns the index of its exchange with its fate.
    pub(super) fn submit(
        &mut self,
        server: usize,
        process: usize,
        request: Request,
        now: Duration,
        history: &mut History,
    ) -> (usize, Fate) {
        let (applied_at, replied_at) = self.schedule(server, &request, now);
        let call = match &request {
            Request::Claim(claim) => Some(super::call_of(claim)),
            _ => request.token().and_then(|token| history.owner_of(request.identity(), token)),
        };
        let exchange =
            Exchange { server, process, call, request, sent_at: now, applied_at: None, reply: None, received_at: None };
        let index = history.add_exchange(exchange);

        let reset_at = self.all[server].next_reset(now);
        if let Some(at) = applied_at.filter(|at| *at < reset_at) {
            self.agenda.insert((at, index), Event::Apply(index));
        }
        let fate = match replied_at {
            Some(at) if at < reset_at => Fate::Reply(at),
            _ if reset_at < Duration::MAX => Fate::Reset(reset_at),
            _ => Fate::Silence,
        };
        (index, fate)
    }

    /// Returns when a request is applied and when its reply arrives, unless the connection is reset first.
    fn schedule(&mut self, server: usize, request: &Request, now: Duration) -> (Option<Duration>, Option<Duration>) {
        let server = &mut self.all[server];
        let one_way = self.backend.round_trip / 2;
        let arrives_at = now + one_way;
        match server.fault_at(arrives_at).map(|fault| (fault.kind, fault.period.end)) {
            Some((FaultKind::Partition, _)) => return (None, None),
            Some((FaultKind::Delay(limit), end)) => return (Some(end + self.random.up_to(limit)), None),
            _ => {}
        }
        let served_at = match request {
            // These have connections of their own, so they do not wait behind other requests.
            Request::Renew(_) | Request::Confirm(_) => server.after_stall(arrives_at),
            _ => {
                let served_at = server.serve(arrives_at, cost(request, self.backend));
                server.idle_at = served_at.min(server.next_reset(now));
                served_at
            }
        };
        let applied_at = served_at + self.random.up_to(self.backend.jitter);
        let replied_at = match request {
            Request::Confirm(confirm) if server.is_unreplicated(&confirm.identity, now) => {
                applied_at + confirm.level.timeout() + one_way
            }
            _ => applied_at + one_way,
        };
        let is_lost = |fault: &Fault| matches!(fault.kind, FaultKind::Partition | FaultKind::Delay(_));
        (Some(applied_at), Some(replied_at).filter(|at| !server.fault_at(*at).is_some_and(is_lost)))
    }

    fn apply(&mut self, index: usize, now: Duration, history: &mut History) {
        let exchange = &mut history.exchanges[index];
        let server = &mut self.all[exchange.server];
        let identity = exchange.request.identity().clone();
        let mut step = exchange.request.decide(server.records.get(&identity, now));
        if matches!(step.reply, Reply::Confirm(ConfirmReply::Durable)) && server.is_unreplicated(&identity, now) {
            step.reply = Reply::Confirm(ConfirmReply::NotYet);
        }
        let needs_memory = matches!(step.write, Write::Put { .. });
        let refuses = |kind: &FaultKind| kind.is_refusal() || (*kind == FaultKind::Full && needs_memory);
        let refusal = server.fault_at(now).map(|fault| fault.kind).filter(refuses);
        exchange.applied_at = Some(now);
        exchange.reply = Some(refusal.map_or(Ok(step.reply), Err));
        if refusal.is_none() && step.write != Write::Nothing {
            server.records.write(&identity, step.write, now);
            let version = server.version(exchange.server, &identity, Some(index), now);
            history.add_version(&identity, version);
        }
    }

    fn fail_over(&mut self, fault: &Fault, history: &mut History) {
        let server = &mut self.all[fault.server];
        for identity in server.records.roll_back(fault.period.start) {
            history.add_version(&identity, server.version(fault.server, &identity, None, fault.period.end));
        }
    }
}

impl Server {
    fn fault_at(&self, at: Duration) -> Option<&Fault> {
        self.faults.iter().find(|fault| fault.period.contains(&at))
    }

    fn next_reset(&self, after: Duration) -> Duration {
        self.faults.iter().filter_map(Fault::resets_at).find(|at| *at > after).unwrap_or(Duration::MAX)
    }

    /// Returns the first time from `at` on at which the server is not stalled.
    fn after_stall(&self, at: Duration) -> Duration {
        let stalls = self.faults.iter().filter(|fault| fault.kind == FaultKind::Stall);
        stalls.fold(at, |at, stall| if stall.period.contains(&at) { stall.period.end } else { at })
    }

    /// Returns when the server has served a request that joins its queue at `arrives_at`.
    fn serve(&self, arrives_at: Duration, cost: Duration) -> Duration {
        let starts_at = self.after_stall(self.idle_at.max(arrives_at));
        match self.fault_at(starts_at).map(|fault| fault.kind) {
            Some(FaultKind::Slow(factor)) => starts_at + cost * factor,
            _ => starts_at + cost,
        }
    }

    /// Returns whether the record's latest write is going to be lost in a failover.
    fn is_unreplicated(&self, identity: &Identity, now: Duration) -> bool {
        let lag = self.fault_at(now).filter(|fault| fault.kind == FaultKind::Failover);
        lag.is_some_and(|lag| self.records.was_written_in(identity, &lag.period))
    }

    fn version(&self, server: usize, identity: &Identity, exchange: Option<usize>, at: Duration) -> Version {
        let stored = self.records.get(identity, at);
        let status = if let InspectReply::Known(known) = protocol::inspect(stored) { Some(known.status) } else { None };
        let expires_at = match status {
            Some(Status::InFlight { left }) => at + left,
            _ => at,
        };
        let owner = stored.and_then(|stored| stored.record.state.owner()).map(|owner| owner.token);
        Version { server, at, exchange, status, owner, expires_at }
    }
}

fn cost(request: &Request, backend: Backend) -> Duration {
    let is_large = matches!(request, Request::Complete(complete) if complete.kept.payload.len() >= LARGE_RESULT);
    Duration::from_secs(if is_large { 2 } else { 1 }) / backend.capacity
}
