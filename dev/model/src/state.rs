//! A state of a small world, encoded to be copied, compared and hashed cheaply.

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
    /// Ticks of its lease that are left by its own count.
    pub(crate) sure: u8,
    /// The grant it goes by.
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    pub(crate) origin: u8,
    pub(crate) proposed: u8,
    /// Whether it has asked for the unknown outcome, and may run.
    pub(crate) queried: bool,
    /// How its completion ends.
    pub(crate) ending: u8,
    /// How many of each it has sent.
    pub(crate) claims: u8,
    pub(crate) renews: u8,
    pub(crate) completions: u8,
    /// What its latest renewal, if answered, leaves of its lease.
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

    /// Whether it counts on its claim.
    pub(crate) fn relies(&self) -> bool {
        matches!(self.phase, Phase::Held | Phase::Body) && self.sure > 0
    }
}

/// Where a replica stands that may take over.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Replica {
    Follows,
    /// It has stopped at this record.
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

    /// Numbers in `u8`, as everything here.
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
        // The network keeps no order.
        self.requests[..=end].sort_unstable();
    }

    pub(crate) fn take(&mut self, at: usize) -> Request {
        let end = self.requests().len();
        let request = self.requests[at];
        self.requests.copy_within(at + 1..end, at);
        self.requests[end - 1] = Request::NONE;
        request
    }

    /// Lets every request grow older by a tick and drops those older than `oldest`.
    pub(crate) fn age_requests(&mut self, oldest: u8) {
        let old = self.requests;
        self.requests = [Request::NONE; REQUESTS];
        for request in old.into_iter().filter(|request| request.command != Command::None && request.age < oldest) {
            self.send(Request { age: request.age + 1, ..request });
        }
    }

    /// A reply is on its way. Hearing the same one twice tells nothing new.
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

    /// Nothing more is heard or done by this worker.
    pub(crate) fn end(&mut self, worker: u8) {
        self.worker_mut(worker).phase = Phase::Ended;
        self.drop_replies(|reply| reply.to == worker);
        self.forget_ended(worker);
    }

    /// Forgets of an ended worker what no request of its own needs, so that equal states look equal.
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

// Each in few words: derived, hashing would be most of the work.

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
