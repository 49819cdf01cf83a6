//! The state of a world, encoded so that it is cheap to copy, compare and hash.

use std::hash::{Hash, Hasher};

use crate::network::{Command, Heard, Request};
use crate::past::Past;
use crate::record::Rec;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Phase {
    Idle,
    Claiming,
    Held,
    Body,
    Completing,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Worker {
    pub(crate) phase: Phase,
    /// The remaining lease by the worker's own clock, in ticks.
    pub(crate) sure: u8,
    /// The grant that the worker has received.
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    pub(crate) origin: u8,
    pub(crate) proposed: u8,
    /// Whether its `recover` lookup has found nothing, so that its body may run.
    pub(crate) queried: bool,
    /// The choice of its completion: a value or a final error.
    pub(crate) ending: u8,
    /// The number of requests of each kind that it has sent.
    pub(crate) claims: u8,
    pub(crate) renews: u8,
    pub(crate) completions: u8,
    /// The remaining lease if its latest renewal is acknowledged, in ticks.
    pub(crate) renewed: u8,
}

impl Worker {
    pub(crate) const IDLE: Self = Self {
        phase: Phase::Idle,
        sure: 0,
        fence: 0,
        attempt: 0,
        origin: 0,
        proposed: 0,
        queried: false,
        ending: 0,
        claims: 0,
        renews: 0,
        completions: 0,
        renewed: 0,
    };

    /// Returns whether the worker considers its lease valid.
    pub(crate) fn relies(&self) -> bool {
        matches!(self.phase, Phase::Held | Phase::Body) && self.sure > 0
    }
}

/// The state of the replica that a failover would promote.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Replica {
    Follows,
    /// The replica has stopped replicating, and holds this record.
    At(Rec),
    TookOver,
}

const REQUESTS: usize = 12;
const REPLIES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct State {
    pub(crate) record: Rec,
    pub(crate) replica: Replica,
    pub(crate) workers: [Worker; 3],
    requests: [Request; REQUESTS],
    replies: [Heard; REPLIES],
    pub(crate) past: Past,
}

impl State {
    pub(crate) fn start() -> Self {
        Self {
            record: Rec::NONE,
            replica: Replica::Follows,
            workers: [Worker::IDLE; 3],
            requests: [Request::NONE; REQUESTS],
            replies: [Heard::NONE; REPLIES],
            past: Past::NOTHING,
        }
    }

    /// Returns a worker by its index, which is a `u8` like most numbers in the model.
    pub(crate) fn worker(&self, worker: u8) -> &Worker {
        &self.workers[usize::from(worker)]
    }

    pub(crate) fn worker_mut(&mut self, worker: u8) -> &mut Worker {
        &mut self.workers[usize::from(worker)]
    }

    pub(crate) fn requests(&self) -> &[Request] {
        let length = self.requests.iter().take_while(|request| request.command != Command::None).count();
        &self.requests[..length]
    }

    pub(crate) fn replies(&self) -> &[Heard] {
        let length = self.replies.iter().take_while(|reply| reply.command != Command::None).count();
        &self.replies[..length]
    }

    pub(crate) fn send(&mut self, request: Request) {
        let end = self.requests().len();
        self.requests[end] = request;
        // The network is unordered, so sorting makes equivalent states equal.
        self.requests[..=end].sort_unstable();
    }

    pub(crate) fn take(&mut self, at: usize) -> Request {
        let end = self.requests().len();
        let request = self.requests[at];
        self.requests.copy_within(at + 1..end, at);
        self.requests[end - 1] = Request::NONE;
        request
    }

    /// Ages every request by one tick, and drops those that become older than `oldest`.
    pub(crate) fn age_requests(&mut self, oldest: u8) {
        let old = self.requests;
        self.requests = [Request::NONE; REQUESTS];
        for request in old.into_iter().filter(|request| request.command != Command::None && request.age < oldest) {
            self.send(Request { age: request.age + 1, ..request });
        }
    }

    /// Adds a reply to the network, unless an equal one is in flight. A second copy would have no effect.
    pub(crate) fn send_reply(&mut self, reply: Heard) {
        let end = self.replies().len();
        if !self.replies[..end].contains(&reply) {
            self.replies[end] = reply;
            self.replies[..=end].sort_unstable();
        }
    }

    pub(crate) fn drop_replies(&mut self, is_over: impl Fn(&Heard) -> bool) {
        let old = self.replies;
        self.replies = [Heard::NONE; REPLIES];
        let remaining = old.into_iter().filter(|reply| reply.command != Command::None && !is_over(reply));
        for (place, reply) in self.replies.iter_mut().zip(remaining) {
            *place = reply;
        }
    }

    /// Ends a worker, which then neither sends nor receives.
    pub(crate) fn end(&mut self, worker: u8) {
        self.worker_mut(worker).phase = Phase::Ended;
        self.drop_replies(|reply| reply.to == worker);
        self.forget_ended(worker);
    }

    /// Clears the fields of an ended worker that its requests in flight don't need, so that equivalent states are
    /// equal.
    pub(crate) fn forget_ended(&mut self, worker: u8) {
        let ended = *self.worker(worker);
        if ended.phase != Phase::Ended {
            return;
        }
        let mut reduced = Worker { phase: Phase::Ended, ..Worker::IDLE };
        for request in
            self.requests().iter().filter(|request| request.from == worker && request.command != Command::Resolve)
        {
            if request.command == Command::Claim {
                reduced.proposed = ended.proposed;
            } else {
                reduced.fence = ended.fence;
                reduced.attempt = ended.attempt;
                reduced.origin = ended.origin;
            }
        }
        *self.worker_mut(worker) = reduced;
    }
}

// These hash only a few words, because derived implementations would dominate the run time.

impl Hash for Worker {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            phase,
            sure,
            fence,
            attempt,
            origin,
            proposed,
            queried,
            ending,
            claims,
            renews,
            completions,
            renewed,
        } = *self;
        let grant = attempt << 4 | origin;
        let sent = claims << 4 | renews;
        let end = completions << 4 | u8::from(queried) << 1 | ending;
        let word = [phase as u8, sure, fence, grant, proposed, sent, end, renewed];
        hasher.write_u64(u64::from_le_bytes(word));
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.record, self.workers, self.past).hash(hasher);
        if self.replica != Replica::Follows {
            self.replica.hash(hasher);
        }
        self.requests().hash(hasher);
        self.replies().hash(hasher);
    }
}
