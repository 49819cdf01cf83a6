//! Decides whether a failed request has met overload or an outage, without clocks or I/O.
//!
//! The difference matters to `RunUnprotected`: an overloaded store still has its records, so a call must not ignore it.

use std::time::Duration;

use crate::clock::Instant;
use crate::timing;

/// A reply is slow if it takes more than this fraction of `store_timeout`.
const SLOW_LATENCY: f32 = 0.15;
/// The window counts as full above this load.
const FULL_LOAD: f32 = 0.9;
/// A fast reply below this load shows that the store has caught up.
const LIGHT_LOAD: f32 = 0.5;
/// For how many store timeouts overload explains further timeouts after a slow reply in a full window. The replies to
/// the other requests in that window may all arrive too late to be seen.
const GRACE_TIMEOUTS: u32 = 2;

/// What the recent requests to one shard say about its server.
#[derive(Debug)]
pub(super) struct Health {
    timeout: Duration,
    last_reply: Option<Instant>,
    /// A timeout of a request that was sent before this time is overload.
    slow_until: Option<Instant>,
    /// When the first request failed since the last reply, or since the shard was last idle for `timeout`.
    failing_since: Option<Instant>,
    /// When the first request failed since the last reply, however long the shard has been idle.
    first_failure: Option<Instant>,
    last_failure: Option<Instant>,
    /// Whether a connection has been refused or lost since the last reply. Overload does not explain that.
    is_disconnected: bool,
}

/// How a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// It waited too long in the store's own queue.
    Busy,
    /// It waited too long for a connection or a reply.
    Timeout,
    /// Its connection was refused or lost.
    Disconnect,
}

/// A failed request.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailedRequest {
    pub(super) sent: Instant,
    pub(super) symptom: Symptom,
    /// Whether the client's own runtime may have caused the failure.
    pub(super) may_be_local: bool,
    /// Whether the store reports that another request got a reply meanwhile, which its caller has not read yet.
    pub(super) has_unread_reply: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// The store is replying to other requests.
    Overload,
    Outage,
    /// The outage has lasted for two rounds of requests, so the waiting ones would fail too.
    Stall,
}

impl Health {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            last_reply: None,
            slow_until: None,
            failing_since: None,
            first_failure: None,
            last_failure: None,
            is_disconnected: false,
        }
    }

    /// Returns whether a request has failed since the last reply.
    pub(super) fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Returns whether requests have kept failing for a whole `store_timeout`.
    pub(super) fn is_in_long_outage(&self) -> bool {
        self.failing_since.is_some_and(|since| self.last_failure >= Some(since + self.timeout))
    }

    /// Returns whether the failures since the last reply had already begun at the given time.
    pub(super) fn was_failing_at(&self, at: Instant) -> bool {
        self.first_failure.is_some_and(|first| first <= at)
    }

    pub(super) fn is_disconnected(&self) -> bool {
        self.is_disconnected
    }

    /// Notes a reply. `latency` is a fraction of `store_timeout`, and `load` is the share of the window in use.
    pub(super) fn on_reply(&mut self, latency: f32, load: f32, now: Instant) {
        self.last_reply = Some(now);
        self.first_failure = None;
        self.failing_since = None;
        self.is_disconnected = false;
        if latency > SLOW_LATENCY {
            let grace = if load > FULL_LOAD { GRACE_TIMEOUTS * self.timeout } else { Duration::ZERO };
            self.slow_until = self.slow_until.max(Some(now + grace));
        } else if load < LIGHT_LOAD {
            self.slow_until = self.slow_until.min(Some(now));
        }
    }

    pub(super) fn on_failure(&mut self, failure: FailedRequest, now: Instant) -> Diagnosis {
        self.is_disconnected |= failure.symptom == Symptom::Disconnect;
        self.first_failure.get_or_insert(now);
        // The store may have recovered while nothing was sent to it.
        if self.last_failure.replace(now).is_some_and(|last| failure.sent > last + self.timeout) {
            self.failing_since = None;
        }
        let failing_since = if failure.may_be_local { now } else { *self.failing_since.get_or_insert(now) };
        let serving_until = if failure.symptom == Symptom::Busy { self.last_reply } else { self.slow_until };
        let is_serving = failure.has_unread_reply || serving_until > Some(failure.sent);
        if !self.is_disconnected && is_serving {
            return Diagnosis::Overload;
        }
        // A blocked runtime makes all requests in flight time out together, so only a later request proves a stall.
        let is_later = failure.sent >= failing_since;
        // A store sheds a request after a third of the timeout, so it takes one more round to fill that time.
        let rounds = if failure.symptom == Symptom::Busy { 2 } else { 1 };
        if is_later && now - failing_since >= timing::round(self.timeout) * rounds {
            Diagnosis::Stall
        } else {
            Diagnosis::Outage
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: f32 = 0.4;
    const FAST: f32 = 0.01;

    /// The health of a shard with a timeout of one second. Times are in milliseconds.
    struct Timeline {
        health: Health,
        start: Instant,
    }

    impl Timeline {
        fn new() -> Self {
            Self { health: Health::new(Duration::from_secs(1)), start: Instant::now() }
        }

        fn at(&self, millis: u64) -> Instant {
            self.start + Duration::from_millis(millis)
        }

        fn reply(&mut self, now: u64, latency: f32, load: f32) {
            self.health.on_reply(latency, load, self.at(now));
        }

        fn request(&self, sent: u64, symptom: Symptom) -> FailedRequest {
            FailedRequest { sent: self.at(sent), symptom, may_be_local: false, has_unread_reply: false }
        }

        fn fail(&mut self, sent: u64, now: u64, symptom: Symptom) -> Diagnosis {
            self.health.on_failure(self.request(sent, symptom), self.at(now))
        }
    }

    #[test]
    fn only_a_second_round_of_timeouts_is_a_stall() {
        let mut shard = Timeline::new();
        assert_eq!(shard.fail(0, 500, Symptom::Timeout), Diagnosis::Outage);
        assert_eq!(shard.fail(10, 1000, Symptom::Timeout), Diagnosis::Outage);
        assert_eq!(shard.fail(505, 1005, Symptom::Timeout), Diagnosis::Stall);
    }

    #[test]
    fn timeouts_that_the_runtime_may_have_caused_are_no_stall() {
        let mut shard = Timeline::new();
        for sent in [0, 500, 1000] {
            let failure = FailedRequest { may_be_local: true, ..shard.request(sent, Symptom::Timeout) };
            assert_eq!(shard.health.on_failure(failure, shard.at(sent + 500)), Diagnosis::Outage);
        }
    }

    #[test]
    fn overload_needs_recent_replies_that_are_slow_unless_the_store_reports_busy() {
        for (latency, symptom, expected) in [
            (SLOW, Symptom::Timeout, Diagnosis::Overload),
            (FAST, Symptom::Timeout, Diagnosis::Outage),
            (FAST, Symptom::Busy, Diagnosis::Overload),
        ] {
            let mut shard = Timeline::new();
            shard.reply(400, latency, 0.6);
            assert_eq!(shard.fail(0, 500, symptom), expected);
            assert_eq!(shard.fail(450, 950, symptom), Diagnosis::Outage);
        }
    }

    #[test]
    fn an_unread_reply_shows_overload_unless_a_connection_was_lost() {
        let mut shard = Timeline::new();
        let shed = FailedRequest { has_unread_reply: true, ..shard.request(0, Symptom::Busy) };
        assert_eq!(shard.health.on_failure(shed, shard.at(340)), Diagnosis::Overload);
        shard.fail(340, 350, Symptom::Disconnect);
        assert_eq!(shard.health.on_failure(shed, shard.at(360)), Diagnosis::Outage);
    }

    #[test]
    fn a_full_window_explains_timeouts_for_a_grace_period() {
        let mut shard = Timeline::new();
        shard.reply(0, SLOW, 1.0);
        assert_eq!(shard.fail(1900, 2400, Symptom::Timeout), Diagnosis::Overload);
        assert_eq!(shard.fail(2100, 2600, Symptom::Timeout), Diagnosis::Outage);
    }

    #[test]
    fn the_grace_period_ends_when_the_store_catches_up() {
        for (load, expected) in [(0.1, Diagnosis::Outage), (1.0, Diagnosis::Overload)] {
            let mut shard = Timeline::new();
            shard.reply(0, SLOW, 1.0);
            shard.reply(100, FAST, load);
            assert_eq!(shard.fail(200, 700, Symptom::Timeout), expected);
        }
    }

    #[test]
    fn nothing_is_overload_between_a_disconnect_and_the_next_reply() {
        let mut shard = Timeline::new();
        shard.reply(0, SLOW, 1.0);
        assert_eq!(shard.fail(100, 101, Symptom::Disconnect), Diagnosis::Outage);
        assert_eq!(shard.fail(50, 550, Symptom::Timeout), Diagnosis::Outage);
        shard.reply(600, SLOW, 1.0);
        assert_eq!(shard.fail(200, 700, Symptom::Timeout), Diagnosis::Overload);
    }
}
