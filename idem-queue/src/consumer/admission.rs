//! Decides when received messages start, so that one that crashes the process does not take its neighbors with it.
//!
//! A crash counts against every message that the consumer held. A suspect therefore runs alone. If crashes continue, the
//! consumer first returns every other message to the broker, so that only the suspect's count can reach the limit.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::history::History;
use crate::source::Delivery;

/// A single crash is usually a deploy or a host failure, and slows nothing down.
const RUNS_ALONE: u32 = 2;
const IS_HELD_ALONE: u32 = 3;
pub(super) const MAX_CRASHES: u32 = 5;

/// Keeps a neighbor from being prefetched again while the suspect runs.
const NEIGHBOR_DELAY: Duration = Duration::from_secs(30);

/// How long a suspect may hold up the consumer, both while it waits and while it runs. Lost connections count as crashes
/// too, so a slow handler must not stop all other messages.
fn patience(crashes: u32) -> Duration {
    Duration::from_secs(if crashes < IS_HELD_ALONE { 5 } else { 60 })
}

/// Keeps a message that has had no chance to run from reaching the limit through another message's crash.
pub(super) fn forgive(history: &mut History) {
    history.crashes = history.crashes.min(IS_HELD_ALONE);
}

pub(super) enum Step<R> {
    Start(Delivery<R>),
    HandBack(Delivery<R>, Duration),
    Fetch,
    /// Fetch what the source has prefetched, regardless of free capacity.
    Drain,
    Wait,
}

pub(super) struct Admission<R> {
    held: VecDeque<Delivery<R>>,
    /// The most messages that a source prefetches.
    concurrency: usize,
    /// Whether there is no reason to look at prefetched messages before starting one.
    is_drained: bool,
    /// When the running suspect stops being alone.
    alone_until: Option<Instant>,
    waiting_since: Option<Instant>,
    /// How many running handlers have outlasted the patience of a suspect with how many crashes.
    slow: (usize, u32),
}

impl<R> Admission<R> {
    pub(super) fn new(concurrency: u16) -> Self {
        Self {
            held: VecDeque::new(),
            concurrency: concurrency.into(),
            is_drained: false,
            alone_until: None,
            waiting_since: None,
            slow: (0, 0),
        }
    }

    pub(super) fn receive(&mut self, deliveries: Vec<Delivery<R>>) {
        self.is_drained = deliveries.is_empty() || self.held.len() + deliveries.len() >= self.concurrency;
        for mut delivery in deliveries {
            delivery.history.crashes = delivery.history.crashes.saturating_add(delivery.crashes);
            self.held.push_back(delivery);
        }
        self.is_drained |=
            self.held.iter().all(|delivery| delivery.crashes == 0 && delivery.history.crashes < RUNS_ALONE);
        // A stable sort puts the likeliest culprit first, and otherwise keeps the order.
        let suspicion =
            |delivery: &Delivery<R>| Some(delivery.history.crashes).filter(|crashes| *crashes >= RUNS_ALONE);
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
        if self.waiting_since.get_or_insert_with(Instant::now).elapsed() >= patience(crashes) {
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
        let is_suspect = (RUNS_ALONE..MAX_CRASHES).contains(&crashes);
        let must_wait =
            is_suspect_running || running >= self.concurrency || (is_suspect && !self.has_waited(running, crashes));
        if is_stopping && (is_suspect || must_wait) {
            return self.held.pop_front().map_or(Step::Wait, |delivery| Step::HandBack(delivery, Duration::ZERO));
        }
        // The source may have prefetched a likelier culprit, which must not sit through another crash.
        if !self.is_drained && !is_suspect_running && !is_stopping {
            return Step::Drain;
        }
        if is_suspect
            && crashes >= IS_HELD_ALONE
            && let Some(mut neighbor) = self.held.remove(1)
        {
            // Neighbors return together. With a higher count, each would send all the others away again.
            neighbor.history.crashes = neighbor.history.crashes.min(RUNS_ALONE);
            return Step::HandBack(neighbor, NEIGHBOR_DELAY);
        }
        if must_wait {
            return Step::Wait;
        }
        (self.alone_until, self.waiting_since) = (is_suspect.then(|| Instant::now() + patience(crashes)), None);
        self.held.pop_front().map_or(Step::Wait, Step::Start)
    }
}
