//! Counts the replicas that must acknowledge a claim. Only those that are connected and keep up are awaited.

use std::time::{Duration, Instant};

/// Each missed wait adds this to the score of the awaited replicas, and each other wait takes one off. The score
/// therefore rises if they miss more than a third of their waits.
const MISS: u8 = 2;
/// At this score, the replicas that have missed the latest wait are left out.
const MAX_SCORE: u8 = 3 * MISS;
/// Concurrent calls share a wait, so results that are closer together than this count once.
const SAME_WAIT: Duration = Duration::from_millis(200);
/// How often a call tries a replica that was left out, because each trial can delay that call by a whole wait.
pub(super) const TRIAL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default)]
pub(super) struct Awaited {
    pub(super) count: u8,
    /// The most replicas that have been awaited at once, not counting those that have been removed.
    pub(super) expected: u8,
    /// Whether the server has rejected the latest `WAIT`.
    pub(super) is_refused: bool,
    score: u8,
    next_result: Option<Instant>,
    next_trial: Option<Instant>,
}

impl Awaited {
    /// Returns the count for the next wait, which is that of all `responsive` replicas if a trial is due.
    pub(super) fn plan(&mut self, responsive: u8, now: Instant) -> u8 {
        let is_trial = responsive > self.count && take_turn(&mut self.next_trial, TRIAL_INTERVAL, now);
        if is_trial { responsive } else { self.count }
    }

    /// Scores a wait for `count` replicas that has ended with this many `acknowledgements`.
    pub(super) fn on_reply(&mut self, count: u8, acknowledgements: u8, now: Instant) {
        if acknowledgements > self.count {
            self.raise_to(acknowledgements);
            self.is_refused = false;
            // A slow replica can pass a trial by luck, so its next miss leaves it out again.
            self.score = MAX_SCORE - MISS;
        } else if count == self.count && take_turn(&mut self.next_result, SAME_WAIT, now) {
            self.score = if acknowledgements < count { self.score + MISS } else { self.score.saturating_sub(1) };
            if self.score >= MAX_SCORE {
                self.next_trial = Some(now + TRIAL_INTERVAL);
                self.lower_to(acknowledgements);
            }
        }
    }

    /// Awaits no replica until the server has accepted a trial.
    pub(super) fn on_refusal(&mut self, now: Instant) {
        self.next_trial = Some(now + TRIAL_INTERVAL);
        self.count = 0;
        self.expected = 0;
        self.is_refused = true;
    }

    pub(super) fn raise_to(&mut self, count: u8) {
        self.count = self.count.max(count);
        self.expected = self.expected.max(count);
    }

    pub(super) fn lower_to(&mut self, count: u8) {
        if count < self.count {
            self.count = count;
            self.score = 0;
        }
    }
}

/// Returns whether `next` has come, and if so, moves it `interval` ahead.
fn take_turn(next: &mut Option<Instant>, interval: Duration, now: Instant) -> bool {
    let is_due = *next <= Some(now);
    if is_due {
        *next = Some(now + interval);
    }
    is_due
}
