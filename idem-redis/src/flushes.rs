//! Detects flushes of one server.
//!
//! `INFO` counts the calls of `FLUSHDB`, but does not say which database they hit. A finished record therefore serves as
//! a witness: if it vanishes early while that count rises, the flush has hit the store's database.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::info::Info;

/// How often to check whether the server has evicted or flushed keys. The check is skipped while the connection is idle.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_secs(30);
/// A record that is missing this close to its expiry proves nothing, because its TTL started before the reply arrived.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
/// A witness needs this TTL to last until the next periodic poll.
const MIN_TTL: Duration = WATCH_INTERVAL.saturating_add(EXPIRY_MARGIN);
/// A record must outlive the witnesses by this long to become one, so that few completions take the lock.
const MIN_GAIN: Duration = Duration::from_secs(1);
/// The server's clock may differ from the local one by this much, plus the elapsed time divided by [`DRIFT_DIVISOR`].
const CLOCK_TOLERANCE: Duration = Duration::from_millis(250);
const DRIFT_DIVISOR: u32 = 1000;

pub(crate) struct Flushes {
    state: Mutex<State>,
    created: Instant,
    /// The expiry that a record needs to become a witness, in seconds since `created`.
    min_expiry: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The number of polls that have been evaluated.
    polls: u64,
    counters: Option<Counters>,
    /// At most two. Only a poll replaces the first, because the second may have been written after a flush.
    witnesses: Vec<Witness>,
    /// Whether the last poll has missed a witness without finding a flush. A server that frees its memory in the
    /// background removes the keys at once, but counts the command only when it has finished.
    has_unexplained_loss: bool,
}

/// What a poll has read from `INFO`.
struct Counters {
    run_id: String,
    /// Decreases only if the statistics are reset.
    commands: u64,
    flushall: u64,
    flushdb: u64,
}

/// A finished record that the server process `run_id` held with the given `ttl` just before `seen`.
#[derive(Clone, PartialEq, Eq)]
struct Witness {
    key: String,
    run_id: String,
    seen: Instant,
    ttl: Duration,
}

/// A poll that is about to be sent.
pub(crate) struct Poll {
    number: u64,
    sent: Instant,
    witnesses: Vec<Witness>,
}

/// The reply of `PTTL` for a witness.
#[derive(Clone, Copy)]
pub(crate) enum Presence {
    Present(Duration),
    Absent,
    /// The command has failed, for example because the key's slot has moved, or the key has no expiry.
    Unknown,
}

impl Default for Flushes {
    fn default() -> Self {
        Self { state: Mutex::default(), created: Instant::now(), min_expiry: AtomicU64::new(0) }
    }
}

impl Flushes {
    /// Notes that the server process that `info` describes holds a finished record with the given `ttl`.
    pub(crate) fn offer(&self, key: &str, ttl: Duration, info: &Info) {
        if ttl < MIN_TTL {
            return;
        }
        let seen = Instant::now();
        if self.seconds_at(seen, ttl) < self.min_expiry.load(Relaxed) {
            return;
        }
        let run_id = info.field("run_id").unwrap_or_default().to_owned();
        let state = &mut *self.state();
        // An idle store does not poll, so its witnesses may have expired.
        state.witnesses.retain(|witness| witness.outlasts(seen, EXPIRY_MARGIN));
        state.witnesses.truncate(1);
        state.witnesses.push(Witness { key: key.to_owned(), run_id, seen, ttl });
        self.update_min_expiry(state);
    }

    /// Stops using the record at `key` as a witness, because this process is about to change or delete it.
    pub(crate) fn withdraw(&self, key: &str) {
        let state = &mut *self.state();
        state.witnesses.retain(|witness| witness.key != key);
        self.update_min_expiry(state);
    }

    pub(crate) fn begin_poll(&self) -> Poll {
        let state = self.state();
        Poll { number: state.polls, sent: Instant::now(), witnesses: state.witnesses.clone() }
    }

    /// Returns whether a poll reveals a flush. `found` has an element for each of its [keys](Poll::keys).
    pub(crate) fn end_poll(&self, poll: &Poll, info: &Info, found: &[Presence]) -> bool {
        let now = Instant::now();
        let Some(counters) = Counters::parse(info) else { return false };
        let state = &mut *self.state();
        // The server may have answered two overlapping polls in either order.
        if state.polls != poll.number {
            return false;
        }
        state.polls += 1;

        let mut has_vanished = None;
        let mut survivor = None;
        for (witness, &presence) in poll.witnesses.iter().zip(found) {
            // A flush deletes all records, so the oldest witness decides. A restart or a failover explains a loss too.
            if has_vanished.is_none() && witness.run_id == counters.run_id {
                has_vanished = witness.has_vanished(presence, poll.sent, now);
            }
            if let Presence::Present(ttl) = presence
                && ttl >= MIN_TTL
            {
                survivor = Some(Witness { key: witness.key.clone(), run_id: counters.run_id.clone(), seen: now, ttl });
            }
        }
        state.witnesses.retain(|witness| !poll.witnesses.contains(witness));
        state.witnesses.splice(..0, survivor);
        self.update_min_expiry(state);

        let has_vanished = has_vanished == Some(true);
        let is_same_process = state.counters.as_ref().is_some_and(|previous| previous.run_id == counters.run_id);
        let has_loss = has_vanished || (state.has_unexplained_loss && is_same_process);
        let is_flushed = counters.show_flush(state.counters.as_ref(), has_loss);
        state.has_unexplained_loss = has_vanished && !is_flushed;
        state.counters = Some(counters);
        is_flushed
    }

    fn update_min_expiry(&self, state: &State) {
        let expiry = |witness: &Witness| self.seconds_at(witness.seen, witness.ttl.saturating_add(MIN_GAIN));
        self.min_expiry.store(state.witnesses.last().map_or(0, expiry), Relaxed);
    }

    /// Returns the time `offset` after `start`, in seconds since `created`.
    fn seconds_at(&self, start: Instant, offset: Duration) -> u64 {
        (start - self.created).saturating_add(offset).as_secs()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Poll {
    /// Returns the keys whose TTL the poll has to read.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.witnesses.iter().map(|witness| witness.key.as_str())
    }
}

impl Witness {
    /// Returns whether the record has at least `margin` left at the given time.
    fn outlasts(&self, at: Instant, margin: Duration) -> bool {
        self.ttl.saturating_sub(at - self.seen) >= margin
    }

    /// Returns whether the record was deleted before its time, or `None` if a poll cannot tell.
    fn has_vanished(&self, presence: Presence, sent: Instant, received: Instant) -> Option<bool> {
        if !self.outlasts(received, EXPIRY_MARGIN) {
            return None;
        }
        match presence {
            Presence::Absent => Some(true),
            // If the TTL is too long, a duplicate has written the record again.
            Presence::Present(ttl) => {
                let elapsed = sent - self.seen;
                let tolerance = CLOCK_TOLERANCE + elapsed / DRIFT_DIVISOR;
                Some(ttl + elapsed > self.ttl.saturating_add(tolerance))
            }
            Presence::Unknown => None,
        }
    }
}

impl Counters {
    fn parse(info: &Info) -> Option<Self> {
        Some(Self {
            run_id: info.field("run_id")?.to_owned(),
            commands: info.number("total_commands_processed")?,
            flushall: info.calls("flushall"),
            flushdb: info.calls("flushdb"),
        })
    }

    fn show_flush(&self, previous: Option<&Self>, has_vanished: bool) -> bool {
        let Some(previous) = previous.filter(|previous| previous.run_id == self.run_id) else {
            // The counted calls may be old, so even a `FLUSHALL` needs a witness.
            return has_vanished && self.flushall + self.flushdb > 0;
        };
        let was_reset =
            self.commands < previous.commands || self.flushall < previous.flushall || self.flushdb < previous.flushdb;
        let has_risen = |count: u64, before: u64| count > if was_reset { 0 } else { before };
        has_risen(self.flushall, previous.flushall) || (has_vanished && has_risen(self.flushdb, previous.flushdb))
    }
}

#[cfg(test)]
mod tests;
