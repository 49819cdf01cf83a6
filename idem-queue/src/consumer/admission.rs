//! Decides when received messages start, so that a message that crashes the process does not get its neighbors
//! dead-lettered.
//!
//! A crash counts against every message that the consumer held. A message with repeated crashes is a *suspect*, and
//! runs alone, while the source may pause its prefetching. If crashes continue, the consumer first requeues the other
//! held messages, its *neighbors*, so that the next crash does not count against them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::request::Request;
use crate::history::History;
use crate::source::Delivery;

/// A message with at least this many crashes runs alone. A single crash is usually caused by a deploy or a host
/// failure.
const RUN_ALONE_CRASHES: u32 = 2;
pub(crate) const REQUEUE_OTHERS_CRASHES: u32 = 3;
pub(crate) const MAX_CRASHES: u32 = 5;

/// The redelivery delay of a requeued neighbor, which keeps it from being prefetched again while the suspect runs.
const NEIGHBOR_DELAY: Duration = Duration::from_secs(30);

/// How long a suspect may hold up the consumer, both while it waits and while it runs. Lost connections count as
/// crashes too, so a suspect may be a harmless message. Without a limit, one slow handler could then stop all other
/// messages.
fn isolation_timeout(crashes: u32) -> Duration {
    Duration::from_secs(if crashes < REQUEUE_OTHERS_CRASHES { 5 } else { 60 })
}

/// Caps the crash count of a message that had no chance to run, so that another message's crash cannot push it to the
/// limit.
pub(super) fn cap_crashes(history: &mut History) {
    history.crashes = history.crashes.min(REQUEUE_OTHERS_CRASHES);
}

pub(super) enum Step<R> {
    Start(Delivery<R>),
    Requeue(Delivery<R>, Duration),
    Fetch,
    /// Fetch what the source has prefetched, regardless of free capacity.
    Drain,
    /// Stop the source from prefetching, and fetch what has arrived.
    Pause,
    Wait,
}

pub(super) struct Admission<R> {
    held: VecDeque<Delivery<R>>,
    /// The most messages that a source prefetches.
    concurrency: usize,
    /// Whether a message can start without first checking the source's prefetched messages for suspects.
    is_drained: bool,
    /// Whether the source has stopped prefetching, which lasts until it is asked for messages again.
    is_paused: bool,
    /// When other messages may start again, even if the suspect is still running.
    alone_until: Option<Instant>,
    waiting_since: Option<Instant>,
    /// The number of handlers that were still running when a suspect stopped waiting for them, and that suspect's crash
    /// count. Suspects with no more crashes than that do not wait for these handlers again.
    slow: (usize, u32),
}

impl<R> Admission<R> {
    pub(super) fn new(concurrency: u16) -> Self {
        Self {
            held: VecDeque::new(),
            concurrency: concurrency.into(),
            is_drained: false,
            is_paused: false,
            alone_until: None,
            waiting_since: None,
            slow: (0, 0),
        }
    }

    /// Holds the deliveries that the source has returned for `request`.
    pub(super) fn receive(&mut self, request: Request, deliveries: Vec<Delivery<R>>) {
        self.is_paused = request == Request::Pause;
        self.is_drained =
            self.is_paused || deliveries.is_empty() || self.held.len() + deliveries.len() >= self.concurrency;
        for mut delivery in deliveries {
            delivery.history.crashes = delivery.history.crashes.saturating_add(delivery.crashes);
            self.held.push_back(delivery);
        }
        self.is_drained |=
            self.held.iter().all(|delivery| delivery.crashes == 0 && delivery.history.crashes < RUN_ALONE_CRASHES);
        // A stable sort puts the likeliest culprit first, and otherwise keeps the order.
        let suspicion =
            |delivery: &Delivery<R>| Some(delivery.history.crashes).filter(|crashes| *crashes >= RUN_ALONE_CRASHES);
        self.held.make_contiguous().sort_by_key(|delivery| std::cmp::Reverse(suspicion(delivery)));
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn held(&self) -> impl Iterator<Item = &Delivery<R>> {
        self.held.iter()
    }

    /// Returns whether a suspect has waited long enough for the `running` handlers.
    fn has_waited(&mut self, running: usize, crashes: u32) -> bool {
        if self.waiting_since.get_or_insert_with(Instant::now).elapsed() >= isolation_timeout(crashes) {
            self.slow = (running, crashes);
        }
        running == 0 || (running <= self.slow.0 && crashes <= self.slow.1)
    }

    /// Returns what to do next, given the number of deliveries that are being handled or settled.
    pub(super) fn next(&mut self, running: usize, is_stopping: bool) -> Step<R> {
        self.slow.0 = self.slow.0.min(running);
        self.alone_until = self.alone_until.filter(|until| running > self.slow.0 && Instant::now() < *until);
        let is_suspect_running = self.alone_until.is_some();
        let Some(crashes) = self.held.front().map(|first| first.history.crashes) else {
            return if is_suspect_running || is_stopping { Step::Wait } else { Step::Fetch };
        };
        let is_suspect = (RUN_ALONE_CRASHES..MAX_CRASHES).contains(&crashes);
        let must_wait =
            is_suspect_running || running >= self.concurrency || (is_suspect && !self.has_waited(running, crashes));
        if is_stopping && (is_suspect || must_wait) {
            return self.held.pop_front().map_or(Step::Wait, |delivery| Step::Requeue(delivery, Duration::ZERO));
        }
        // The source's prefetch buffer may hold a message with more crashes than this one. Drain the buffer before
        // starting anything, because a crash would also count against a message that is still waiting there.
        if !self.is_drained && !is_suspect_running && !is_stopping {
            return Step::Drain;
        }
        // Settling a neighbor or a harmless suspect would make the broker refill that buffer with unknown messages.
        if is_suspect && !self.is_paused {
            return Step::Pause;
        }
        if is_suspect
            && crashes >= REQUEUE_OTHERS_CRASHES
            && let Some(mut neighbor) = self.held.remove(1)
        {
            // Cap the neighbor's crash count below `REQUEUE_OTHERS_CRASHES`. The neighbors are redelivered together,
            // and without the cap, each of them would in turn make the consumer requeue all the others.
            neighbor.history.crashes = neighbor.history.crashes.min(RUN_ALONE_CRASHES);
            return Step::Requeue(neighbor, NEIGHBOR_DELAY);
        }
        if must_wait {
            return Step::Wait;
        }
        self.alone_until = is_suspect.then(|| Instant::now() + isolation_timeout(crashes));
        self.waiting_since = None;
        self.held.pop_front().map_or(Step::Wait, Step::Start)
    }
}
