//! The alerts that a day of the job fires, on each schedule and number of replicas.

mod replicas;
mod schedule;

use std::time::Duration;

use support::traffic::Traffic;

use self::replicas::{rolling_deploy, steady};
use self::schedule::Schedule::{Daily, EveryMinute, EveryMinuteAlone, EveryMinuteWithoutWait};

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    const SHORT: Duration = Duration::from_millis(200);
    const LONG: Duration = Duration::from_mins(8);
    let stuck = ("IdemCallStuck", "reports.daily");
    let outer = ("IdemDuplicatesZero", "reports.daily");
    let inner = ("IdemDuplicatesZero", "reports.resource");
    let jobs = [
        Traffic::new("daily, short", || steady(Daily, 3, SHORT)),
        Traffic::new("daily, long", || steady(Daily, 3, LONG)).fires_later(stuck),
        Traffic::new("daily, long, deploy", || rolling_deploy(Daily, LONG)).fires_later(stuck),
        Traffic::new("every minute, 1 replica", || steady(EveryMinute, 1, SHORT)).fires_later(outer),
        Traffic::new("every minute, 2 replicas", || steady(EveryMinute, 2, SHORT)),
        Traffic::new("every minute, 3 replicas", || steady(EveryMinute, 3, SHORT)),
        Traffic::new("every minute, deploy", || rolling_deploy(EveryMinute, SHORT)),
        Traffic::new("inner key, 1 replica", || steady(EveryMinuteAlone, 1, SHORT))
            .fires_later(outer)
            .fires_later(inner),
        Traffic::new("inner key, 2 replicas", || steady(EveryMinuteAlone, 2, SHORT)).fires_later(inner),
        Traffic::new("inner key, 3 replicas", || steady(EveryMinuteAlone, 3, SHORT)).fires_later(inner),
        Traffic::new("inner key, deploy", || rolling_deploy(EveryMinuteAlone, SHORT)).fires_later(inner),
    ];
    for job in jobs {
        job.explained().check();
    }
}

/// Shows that the test can fail. Without `wait`, the second replica conflicts on every tick, and replays nothing.
#[test]
#[ignore = "slow"]
fn a_job_without_wait_fires_the_alert_about_conflicts() {
    let conflicts = ("IdemConflicts", "reports.daily");
    Traffic::new("control without wait", || steady(EveryMinuteWithoutWait, 2, Duration::from_secs(1)))
        .fires_in_first_hour(conflicts)
        .fires_later(conflicts)
        .fires_later(("IdemDuplicatesZero", "reports.daily"))
        .check();
}
