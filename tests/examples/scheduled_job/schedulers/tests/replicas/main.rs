//! The manual's scheduled job on three real replicas, with its own loop and under each scheduler.

mod fleet;

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};

use crate::fleet::Fleet;

const PERIOD_MILLIS: i64 = 2000;

macro_rules! under_schedulers {
    ($($scheduler:ident),*) => {$(
        mod $scheduler {
            #[test]
            fn every_tick_finishes_once() {
                super::every_tick_finishes_once(stringify!($scheduler));
            }

            #[test]
            fn a_run_outlasts_a_deploy_that_replaces_every_replica() {
                super::a_run_outlasts_a_deploy_that_replaces_every_replica(stringify!($scheduler));
            }

            #[test]
            fn a_new_replica_finishes_a_tick_that_is_not_the_latest() {
                super::a_new_replica_finishes_a_tick_that_is_not_the_latest(stringify!($scheduler));
            }

            #[test]
            fn a_local_schedule_follows_daylight_saving_time() {
                super::a_local_schedule_follows_daylight_saving_time(stringify!($scheduler));
            }
        }
    )*};
}

under_schedulers!(own, tokio_cron, apalis_cron);

fn millis(time: &str) -> i64 {
    time.parse::<DateTime<Utc>>().unwrap().timestamp_millis()
}

/// Returns the offset with which a replica's clock shows `time`.
fn offset_to(time: &str) -> i64 {
    millis(time) - Utc::now().timestamp_millis()
}

fn every_tick_finishes_once(scheduler: &str) {
    let mut fleet = Fleet::new("frequent", scheduler);
    // The last replica fires after the short job has ended on another.
    for offset in [0, 0, -300] {
        fleet.start(offset);
    }
    fleet.wait_for("finished", |entry| fleet.count("fired", entry.tick) >= 3);
    // Only the first replica has caught up on the oldest ticks, so stopping it now would lose them.
    for fired in fleet.entries("fired") {
        fleet.wait_for("finished", |entry| entry.tick == fired.tick);
    }

    fleet.order("hang-once", true);
    let stopped = fleet.wait_for("hung", |_| true);
    fleet.stop(stopped.pid);
    fleet.start(-300);
    fleet.wait_for("finished", |entry| entry.tick == stopped.tick);

    fleet.order("hang-once", true);
    let killed = fleet.wait_for("hung", |entry| entry.pid != stopped.pid);
    fleet.kill(&killed);
    fleet.start(300);
    fleet.wait_for("finished", |entry| entry.tick == killed.tick);

    fleet.order("fail-once", true);
    let failed = fleet.wait_for("failed", |_| true);
    let fired = fleet.entries("fired");
    let ticks: BTreeSet<i64> = fired.iter().filter(|it| fleet.is_running(it.pid)).map(|it| it.tick).collect();
    for &tick in ticks.iter().chain([&failed.tick]) {
        fleet.wait_for("finished", |entry| entry.tick == tick);
    }

    assert!(ticks.iter().all(|tick| tick % PERIOD_MILLIS == 0), "{ticks:?}");
    for tick in ticks {
        let interruptions = [&stopped, &killed, &failed].iter().filter(|entry| entry.tick == tick).count();
        assert_eq!(fleet.count("finished", tick), 1, "{tick}");
        assert_eq!(fleet.count("started", tick), 1 + interruptions, "{tick}");
    }
    fleet.assert_no_overlap();
}

fn a_run_outlasts_a_deploy_that_replaces_every_replica(scheduler: &str) {
    let mut fleet = Fleet::new("daily", scheduler);
    let offset = offset_to("2027-01-15T03:00:00Z");
    fleet.order("hold", true);
    let old = [(); 3].map(|()| fleet.start(offset));
    fleet.wait_for("started", |_| true);
    for pid in old {
        fleet.stop(pid);
        fleet.start(offset);
    }
    fleet.order("hold", false);

    let finished = fleet.wait_for("finished", |_| true);
    assert_eq!(finished.tick, millis("2027-01-15T02:30:00Z"));
    assert!(!old.contains(&finished.pid));
    let late = fleet.start(offset);
    fleet.stop(late);
    assert_eq!(fleet.entries("finished").len(), 1);
    fleet.assert_no_overlap();
}

fn a_new_replica_finishes_a_tick_that_is_not_the_latest(scheduler: &str) {
    let mut fleet = Fleet::new("frequent", scheduler);
    fleet.order("hang-once", true);
    fleet.start(0);
    let hung = fleet.wait_for("hung", |_| true);
    fleet.stop(hung.pid);

    let three_ticks_later = hung.tick + 3 * PERIOD_MILLIS;
    let successor = fleet.start(three_ticks_later - Utc::now().timestamp_millis());
    assert_eq!(fleet.wait_for("finished", |entry| entry.tick == hung.tick).pid, successor);
}

/// The ticks of this variant are local times, so they are the same in both seasons.
fn a_local_schedule_follows_daylight_saving_time(scheduler: &str) {
    for (just_before, tick) in
        [("2027-01-15T01:29:50Z", "2027-01-15T02:30:00Z"), ("2027-07-15T00:29:50Z", "2027-07-15T02:30:00Z")]
    {
        let mut fleet = Fleet::new("local", scheduler);
        fleet.start(offset_to(just_before));
        fleet.wait_for("finished", |entry| entry.tick == millis(tick));
    }
}

#[test]
fn a_batch_sends_each_item_once_through_a_deploy() {
    let mut fleet = Fleet::new("batch", "own");
    let offset = offset_to("2027-01-15T02:31:00Z");
    let old = [(); 2].map(|()| fleet.start(offset));
    fleet.wait_for("sent", |entry| entry.tick == 50);
    let new = old.map(|pid| {
        let successor = fleet.start(offset);
        fleet.stop(pid);
        successor
    });
    assert!(new.contains(&fleet.wait_for("sent", |entry| entry.tick == 199).pid));
    for pid in new {
        fleet.stop(pid);
    }
    let mut sent: Vec<_> = fleet.entries("sent").iter().map(|entry| entry.tick).collect();
    sent.sort_unstable();
    assert_eq!(sent, Vec::from_iter(0..200));
}
