//! Decides how many replicas of a primary must have the claim of a call that must not repeat.
//!
//! A primary cannot tell a replica that is down from one that has been promoted, so a replica that disappears from
//! `INFO` is still awaited. It is left out only after waits have failed for [`REPLICA_WAIT`] without a pause, by which
//! time the store has found any new primary.

mod observation;

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use idem_core::timing::REPLICA_WAIT;

use self::observation::{Listed, Observation};
use crate::info::Info;

/// The timeout of one `WAIT`. Between two of them, a call can move to a new primary.
pub(crate) const STEP: Duration = Duration::from_millis(250);
/// How often a call tries a replica that was left out, because each trial can delay that call by a [`STEP`].
const TRIAL_INTERVAL: Duration = Duration::from_secs(5);
/// If nobody has waited for this long, the replicas may have recovered unnoticed, so a further failure is a new stall.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The largest number of replicas that any primary of a store has had. It never falls.
#[derive(Clone, Default)]
pub(crate) struct MostReplicas(Arc<AtomicU8>);

impl MostReplicas {
    pub(crate) fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What the store knows about the replicas of one primary. All of its callers share this.
pub(crate) struct Replicas {
    most: MostReplicas,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    awaited: u8,
    latest: Option<Observation>,
    /// [`Observation::syncs`] when the replicas were last in order. If it has risen since, a replica is returning.
    ///
    /// It is `None` once such a replica has left again, so that one that keeps failing to connect stalls calls only once.
    settled_syncs: Option<u64>,
    next_trial: Option<Instant>,
    stall: Option<Stall>,
}

/// A series of waits that too few replicas have acknowledged.
struct Stall {
    since: Instant,
    latest: Instant,
    /// The most replicas that have acknowledged one of these waits.
    best: u8,
}

/// What the reply to a wait has changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Nothing,
    /// A stall has begun at this time.
    Stalled(Instant),
    /// A stall has lasted for [`REPLICA_WAIT`], so fewer replicas are awaited from now on.
    GaveUp,
}

impl Replicas {
    pub(crate) fn new(most: MostReplicas) -> Self {
        Self { most, known: Mutex::default() }
    }

    pub(crate) fn awaited(&self) -> u8 {
        self.lock().awaited
    }

    /// Starts to await any replica that has appeared in `info`, and returns how many are worth a trial.
    ///
    /// A replica that was left out although it stayed connected is slow, so it has to pass such a trial first. One that
    /// has left while it was returning, or while nobody looked, is awaited again, because it may have been promoted.
    pub(crate) fn observe(&self, info: &Info, now: Instant) -> u8 {
        if info.is_replica() || info.field("connected_slaves").is_none() {
            return 0;
        }
        let current = Observation::of(info, now);
        let Listed { connected, responsive, in_sync } = current.listed;
        let has_any = connected > 0 || info.has_replicated_lately();
        // A replica that left before the process had met any does not count as missing yet. Otherwise, each short-lived
        // process would have to outlast a stall of its own.
        let most = self.most.0.fetch_max(responsive.max(has_any.into()), Ordering::Relaxed);
        let mut known = self.lock();
        let earlier = known.latest.take();
        let has_more_in_sync = in_sync > earlier.as_ref().map_or(0, |earlier| earlier.listed.in_sync);
        if has_more_in_sync {
            known.awaited = known.awaited.max(in_sync);
        }
        if connected < most && current.lacks_replica_since(earlier.as_ref()) {
            let was_returning = known.settled_syncs.take_if(|settled| current.syncs > *settled).is_some();
            if was_returning || earlier.as_ref().is_none_or(|earlier| earlier.is_old(now)) {
                known.awaited = known.awaited.max(connected + 1);
            }
        }
        if earlier.is_none() || has_more_in_sync || in_sync >= most {
            known.settled_syncs = Some(current.syncs);
        }
        known.latest = Some(current);
        responsive
    }

    /// Returns whether a replica may be missing. Each call then has to look, because the replica can return and be
    /// promoted at any moment.
    pub(crate) fn may_lack_any(&self) -> bool {
        self.awaited() < self.most.get()
    }

    /// Returns whether this caller should also wait for the replicas that are `responsive` but not awaited.
    pub(crate) fn take_trial(&self, responsive: u8, now: Instant) -> bool {
        let mut known = self.lock();
        let is_due = responsive > known.awaited && known.next_trial <= Some(now);
        if is_due {
            known.next_trial = Some(now + TRIAL_INTERVAL);
        }
        is_due
    }

    /// Notes that the server does not run `WAIT`, and returns whether any replica was awaited until now.
    pub(crate) fn on_refusal(&self, now: Instant) -> bool {
        let mut known = self.lock();
        known.next_trial = Some(now + TRIAL_INTERVAL);
        known.stall = None;
        std::mem::take(&mut known.awaited) > 0
    }

    /// Notes that a wait has ended with this many `acknowledgements`.
    pub(crate) fn on_reply(&self, acknowledgements: u8, now: Instant) -> Change {
        let known = &mut *self.lock();
        if acknowledgements >= known.awaited {
            known.awaited = acknowledgements;
            known.stall = None;
            return Change::Nothing;
        }
        let Some(stall) = known.stall.as_mut().filter(|stall| now - stall.latest <= MAX_PAUSE) else {
            let since = now.checked_sub(STEP).unwrap_or(now);
            known.stall = Some(Stall { since, latest: now, best: acknowledgements });
            return Change::Stalled(since);
        };
        stall.latest = now;
        stall.best = stall.best.max(acknowledgements);
        if now - stall.since < REPLICA_WAIT {
            return Change::Nothing;
        }
        known.awaited = stall.best;
        known.stall = None;
        // The stall has watched the replicas, so one that is missing at the next look must not begin another.
        if let Some(latest) = &mut known.latest {
            latest.at = now;
        }
        Change::GaveUp
    }

    /// Returns whether the stall that began at `since` still lasts.
    pub(crate) fn is_stalled_since(&self, since: Instant) -> bool {
        self.lock().stall.as_ref().is_some_and(|stall| stall.since == since)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::observation::MAX_AGE;
    use super::*;

    pub(super) const HEALTHY: &str = "ip=10.0.0.1,port=6379,state=online,offset=90,lag=1";

    pub(super) fn info(replicas: &[&str]) -> Info {
        let lines: Vec<_> = replicas.iter().enumerate().map(|(index, line)| format!("slave{index}:{line}")).collect();
        Info(format!("master_repl_offset:99\nconnected_slaves:{}\n{}", replicas.len(), lines.join("\n")))
    }

    fn after_syncs(full: u8, partial: u8, replicas: &[&str]) -> Info {
        Info(format!("sync_full:{full}\nsync_partial_ok:{partial}\n{}", info(replicas).0))
    }

    fn with(listed: &[&str]) -> Replicas {
        let replicas = Replicas::new(MostReplicas::default());
        replicas.observe(&info(listed), Instant::now());
        replicas
    }

    /// Reports `steps` consecutive waits with the same result, and returns the change that the last one made.
    fn wait(replicas: &Replicas, now: &mut Instant, steps: u32, acknowledgements: u8) -> Change {
        (0..steps).fold(Change::Nothing, |_, _| {
            *now += STEP;
            replicas.on_reply(acknowledgements, *now)
        })
    }

    #[test]
    fn a_replica_that_disappears_is_awaited_for_five_seconds() {
        let replicas = with(&[HEALTHY, HEALTHY]);
        let mut now = Instant::now();
        replicas.observe(&info(&[HEALTHY]), now);
        assert_eq!(wait(&replicas, &mut now, 19, 1), Change::Nothing);
        assert_eq!(replicas.awaited(), 2);
        // The other replica has only just failed, so it gets five seconds of its own.
        assert_eq!(wait(&replicas, &mut now, 1, 0), Change::GaveUp);
        assert_eq!(replicas.awaited(), 1);
        assert_eq!(wait(&replicas, &mut now, 19, 0), Change::Nothing);
        assert_eq!(replicas.awaited(), 1);
    }

    #[test]
    fn an_earlier_stall_does_not_shorten_a_later_one() {
        for ends_in_success in [false, true] {
            let replicas = with(&[HEALTHY]);
            let mut now = Instant::now();
            wait(&replicas, &mut now, 19, 0);
            if ends_in_success {
                wait(&replicas, &mut now, 1, 1);
            } else {
                now += MAX_PAUSE;
            }
            wait(&replicas, &mut now, 19, 0);
            assert_eq!(replicas.awaited(), 1);
            assert_eq!(wait(&replicas, &mut now, 1, 0), Change::GaveUp);
        }
    }

    #[test]
    fn a_slow_replica_needs_a_trial_but_one_that_reconnects_does_not() {
        let replicas = with(&[HEALTHY]);
        let mut now = Instant::now();
        wait(&replicas, &mut now, 20, 0);
        assert_eq!(replicas.observe(&info(&[HEALTHY]), now), 1);
        assert_eq!(replicas.awaited(), 0);
        replicas.observe(&info(&[]), now);
        replicas.observe(&info(&[HEALTHY]), now);
        assert_eq!(replicas.awaited(), 1);
    }

    #[test]
    fn a_replica_that_may_have_been_promoted_is_awaited_again() {
        const SLOW: &str = "ip=10.0.0.1,port=6379,state=online,offset=90,lag=9";
        for (case, before, pause, after, awaited) in [
            ("it is still down", &[][..], MAX_AGE, after_syncs(0, 0, &[]), 0),
            ("it went before the stall", &[HEALTHY], STEP, after_syncs(0, 0, &[]), 0),
            ("it came and went", &[], MAX_AGE, after_syncs(1, 0, &[]), 1),
            ("it resumed and went", &[], MAX_AGE, after_syncs(0, 1, &[]), 1),
            ("it came and went between two calls", &[], STEP, after_syncs(1, 0, &[]), 1),
            ("it was frozen and has timed out", &[SLOW], STEP, after_syncs(0, 0, &[]), 0),
            ("it was slow and went", &[SLOW], MAX_AGE, after_syncs(0, 0, &[]), 1),
            ("it is still slow after reconnecting", &[SLOW], MAX_AGE, after_syncs(2, 0, &[SLOW]), 0),
        ] {
            let replicas = with(&[HEALTHY]);
            let mut now = Instant::now();
            replicas.observe(&info(before), now);
            wait(&replicas, &mut now, 20, 0);
            replicas.observe(&after, now + pause);
            assert_eq!(replicas.awaited(), awaited, "{case}");
        }
    }

    #[test]
    fn a_new_primary_that_has_already_lost_a_replica_awaits_it() {
        for (has_seen_replica, syncs, awaited) in [(true, 1, 1), (true, 0, 0), (false, 1, 0)] {
            let earlier_primary = with(if has_seen_replica { &[HEALTHY] } else { &[] });
            let replicas = Replicas::new(earlier_primary.most.clone());
            replicas.observe(&after_syncs(syncs, 0, &[]), Instant::now());
            assert_eq!(replicas.awaited(), awaited, "{has_seen_replica}, {syncs}");
        }
    }

    #[test]
    fn a_replica_that_keeps_failing_to_connect_stalls_calls_once_until_it_has_been_in_sync() {
        let replicas = with(&[HEALTHY]);
        let mut now = Instant::now();
        for (syncs, listed, awaited) in [(1, &[][..], 1), (2, &[], 0), (3, &[HEALTHY], 1), (3, &[], 0), (4, &[], 1)] {
            if replicas.awaited() > 0 {
                wait(&replicas, &mut now, 20, 0);
            }
            replicas.observe(&after_syncs(syncs, 0, listed), now);
            assert_eq!(replicas.awaited(), awaited, "{syncs}, {listed:?}");
        }
    }

    #[test]
    fn a_returning_replica_is_noticed_on_a_primary_that_has_fewer_than_another() {
        let replicas = Replicas::new(with(&[HEALTHY, HEALTHY]).most.clone());
        let mut now = Instant::now();
        for (syncs, listed, awaited) in [(0, &[][..], 0), (1, &[], 1), (2, &[HEALTHY], 1), (2, &[], 0), (3, &[], 1)] {
            replicas.observe(&after_syncs(syncs, 0, listed), now);
            assert_eq!(replicas.awaited(), awaited, "{syncs}, {listed:?}");
            if awaited > 0 {
                wait(&replicas, &mut now, 20, 0);
            }
        }
    }

    #[test]
    fn a_replica_that_once_reconnected_causes_only_one_stall_when_it_dies() {
        let replicas = with(&[HEALTHY]);
        let mut now = Instant::now();
        replicas.observe(&after_syncs(0, 1, &[HEALTHY]), now);
        wait(&replicas, &mut now, 20, 0);
        replicas.observe(&after_syncs(0, 1, &[]), now);
        assert_eq!(replicas.awaited(), 0);
    }

    #[test]
    fn a_new_process_looks_for_a_replica_that_is_down_but_does_not_await_it() {
        for (history, looks) in [
            ("repl_backlog_active:1\ncmdstat_psync:calls=1", true),
            ("repl_backlog_active:1\ntotal_net_repl_input_bytes:9", true),
            ("repl_backlog_active:0\ncmdstat_psync:calls=1", false),
            ("repl_backlog_active:1\ncmdstat_sync:calls=1\ntotal_net_repl_input_bytes:0", false),
        ] {
            let replicas = Replicas::new(MostReplicas::default());
            replicas.observe(&Info(format!("{history}\n{}", after_syncs(1, 0, &[]).0)), Instant::now());
            assert_eq!((replicas.may_lack_any(), replicas.awaited()), (looks, 0), "{history}");
        }
    }

    #[test]
    fn calls_look_only_for_a_missing_replica_and_try_it_only_at_intervals() {
        let replicas = with(&[HEALTHY]);
        let mut now = Instant::now();
        assert!(!replicas.may_lack_any() && !replicas.take_trial(1, now));
        wait(&replicas, &mut now, 20, 0);
        assert!(replicas.may_lack_any() && !replicas.take_trial(0, now));
        assert!(replicas.take_trial(1, now) && !replicas.take_trial(1, now + STEP));
        assert!(replicas.take_trial(1, now + TRIAL_INTERVAL));
    }
}
