//! Tests the dashboard, the rules and the alerts on a real Prometheus, which scrapes the demo under load.
//!
//! To avoid waiting for hours, [`hastened`] copies the rules and divides all durations by sixty, so that an hour takes
//! a minute. Prometheus accordingly scrapes every second instead of every minute. The delay of each shipped alert is
//! checked on synthetic series in `tests/monitoring/suite/rules`.
//!
//! Every cause must keep its alert's condition true until the test ends, because a Prometheus on a busy machine skips
//! evaluations for tens of seconds.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use test_support::{Prometheus, http, wait_until};

use crate::served::{self, Served};
use crate::support::files;
use crate::support::promtool::{self, assert_passed};

/// The timeout for all alerts to fire. The slowest needs a few seconds of load, and then has a delay of an hour, which
/// takes a minute here.
const LIMIT: Duration = Duration::from_secs(170);
/// Payments per second. The rate is low, because many jobs run concurrently on a machine that may be busy.
const RATE: &str = "3";
/// The causes whose alerts need many calls, and their higher rate.
const HASTY: ([&str; 2], &str) = (["duplicates_zero", "duplicates_dropped"], "30");
const HEALTHY: &str = "healthy";
/// How long the healthy job is monitored, which is enough for the slowest alert to fire.
const HEALTHY_RUN: Duration = Duration::from_secs(90);
/// How long the traffic has its usual duplicates before they drop.
const WARM_UP: Duration = Duration::from_secs(50);

/// A running demo service, with its Prometheus job name.
struct Job {
    name: String,
    port: u16,
    served: Served,
}

impl Job {
    /// Waits until the service has printed its address.
    fn ready((name, mut served): (String, Served)) -> Self {
        Self { port: served.port(), name, served }
    }

    /// Checks the service's metrics with promtool, and then stops it.
    fn end(self) {
        let metrics = http::get(self.port, "/metrics").unwrap_or_else(|error| panic!("{}: {error}", self.name));
        assert_passed(promtool::run(&["check", "metrics"], &metrics));
        drop(self.served);
    }
}

fn start(name: String, args: &[&str]) -> (String, Served) {
    let rate = if HASTY.0.contains(&&*name) { HASTY.1 } else { RATE };
    let served = Served::start(&[&["--rate", rate], args].concat());
    (name, served)
}

/// Returns the value of `demo serve --provoke` that triggers `alert`, which is the alert's name in snake case without
/// `Idem`.
fn cause(alert: &files::Alert) -> String {
    let words = alert.name.strip_prefix("Idem").expect("alert names start with `Idem`");
    let snake = words.chars().flat_map(|c| c.is_uppercase().then_some('_').into_iter().chain(c.to_lowercase()));
    snake.collect::<String>().trim_matches('_').to_owned()
}

#[test]
fn each_alert_fires_on_its_cause() {
    if !promtool::is_installed() {
        return;
    }
    let alerts = files::alerts();
    let warm_up_ends = SystemTime::now() + WARM_UP;
    let warm_up = format!("--warm-up={}", WARM_UP.as_secs());
    let provoked = alerts.iter().map(|alert| start(cause(alert), &["--provoke", &cause(alert), &warm_up]));
    let mut services = vec![start(HEALTHY.to_owned(), &["--healthy"]), start("bad_days".to_owned(), &[])];
    services.extend(provoked);
    let mut jobs: Vec<_> = services.into_iter().map(Job::ready).collect();
    let started = Instant::now();
    let watching = watch(&jobs, warm_up_ends);

    let expected: BTreeSet<(String, String)> = alerts.iter().map(|alert| (alert.name.clone(), cause(alert))).collect();
    let rules = files::recorded().into_iter().map(|rule| (rule.name.clone(), rule.name));
    // A lookup that fails and one that hangs must each fire the alert.
    let recoveries = ["payments.transfer", "payments.withdrawal"].map(|operation| {
        let firing = format!("ALERTS{{alertname='IdemRecoveryStuck', alertstate='firing', operation='{operation}'}}");
        (operation.to_owned(), firing)
    });
    let mut empty: Vec<_> = files::expressions().chain(rules).chain(recoveries).collect();
    let mut fired = BTreeSet::new();
    let _ = wait_until(LIMIT, || {
        thread::sleep(Duration::from_secs(1));
        fired = have_fired(&watching);
        empty.retain(|(_, expr)| !has_data(&watching, expr));
        // Stop finished jobs to save CPU, but not while a panel may need them: one failed scrape hides a job's gauges.
        if empty.is_empty() {
            let is_over = |job: &mut Job| expected.iter().any(|pair| pair.1 == job.name && fired.contains(pair));
            jobs.extract_if(.., is_over).for_each(Job::end);
        }
        expected.is_subset(&fired) && empty.is_empty()
    });
    let missing: Vec<_> = expected.difference(&fired).collect();
    assert!(missing.is_empty(), "provoked alerts did not fire within {:?}: {missing:?}", started.elapsed());
    assert!(!fired.contains(&("IdemUnresolved".to_owned(), "not_retried".to_owned())), "a plain crash has paged");
    // That many jobs can overload the machine until scrapes time out, which rightly fires `IdemSamplerStale`.
    let leaked: Vec<_> = fired.iter().filter(|(alert, job)| job == HEALTHY && alert != "IdemSamplerStale").collect();
    assert!(leaked.is_empty(), "caused by another job: {leaked:?}");
    assert!(empty.is_empty(), "these queries returned no data: {empty:?}");
    jobs.into_iter().for_each(Job::end);
}

/// A scrape times out after a second, so this test must not share the machine with the one above.
#[test]
fn no_alert_fires_in_a_healthy_run() {
    if !promtool::is_installed() {
        return;
    }
    let jobs = [Job::ready(start(HEALTHY.to_owned(), &["--healthy"]))];
    let watching = watch(&jobs, SystemTime::now() + WARM_UP);
    thread::sleep(HEALTHY_RUN);
    assert!(has_data(&watching, &format!("idem:calls:count5m{{job='{HEALTHY}'}}")));
    let false_alarms = have_fired(&watching);
    assert!(false_alarms.is_empty(), "alerts fired for the healthy job: {false_alarms:?}");
    jobs.into_iter().for_each(Job::end);
}

fn has_data(watching: &Prometheus, expr: &str) -> bool {
    let expr = expr.replace("$job", ".*").replace("$operation", ".*").replace("$__rate_interval", "30s");
    query(watching, &with_short_hangs(&expr)).iter().any(|series| series["value"][1] != "NaN")
}

/// Starts a Prometheus that scrapes each job under its name.
fn watch(jobs: &[Job], warm_up_ends: SystemTime) -> Prometheus {
    let scraped = jobs.iter().map(|Job { name, port, .. }| {
        format!("  - {{job_name: {name}, static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}\n")
    });
    let head = "global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [rules.yml, alerts.yml]\n";
    let config = format!("{head}scrape_configs:\n{}", scraped.collect::<String>());
    let [rules, alerts] = files::rule_files().map(|text| hastened(&text));
    let rules = with_lasting_sampler(&rules);
    let alerts = with_lasting_history(&with_baseline_until(&alerts, warm_up_ends));
    Prometheus::start(&config, &[("rules.yml", &rules), ("alerts.yml", &alerts)]).expect("prometheus starts")
}

/// Fixes the history from which `IdemDuplicatesDropped` learns the usual level. A day of history outweighs a drop for
/// hours, but the warm-up would do so for only about 25 seconds.
fn with_baseline_until(alerts: &str, end: SystemTime) -> String {
    const MOVING_END: &str = "offset 10m";
    assert!(alerts.contains(MOVING_END), "the alert's baseline has changed");
    let seconds = end.duration_since(UNIX_EPOCH).expect("the clock is set").as_secs();
    alerts.replace(MOVING_END, &format!("@ {seconds}"))
}

/// Restores how far the alerts look back for a value of the slowest group, whose names end in a number of hours.
/// Otherwise, 15 seconds of skipped evaluations would restart an alert's `for`.
fn with_lasting_history(alerts: &str) -> String {
    const HASTENED: &str = "h[15000ms]";
    assert!(alerts.contains(HASTENED), "the alerts read their history in another way");
    alerts.replace(HASTENED, "h[15m]")
}

/// Restores how far the rules look back for the sampler's state, which another group records. On a busy machine, that
/// group can stay more than three seconds behind.
fn with_lasting_sampler(rules: &str) -> String {
    const HASTENED: &str = "idem:sampler:watching[3000ms]";
    assert!(rules.contains(HASTENED), "the rules read the sampler's state in another way");
    rules.replace(HASTENED, "idem:sampler:watching[3m]")
}

/// Returns each alert that has fired at any time, with the job that it fired for.
fn have_fired(watching: &Prometheus) -> BTreeSet<(String, String)> {
    let ever = r#"count by (alertname, job) (last_over_time(ALERTS{alertstate="firing"}[1h]))"#;
    let label = |series: &Value, name: &str| series["metric"][name].as_str().unwrap_or_default().to_owned();
    query(watching, ever).iter().map(|series| (label(series, "alertname"), label(series, "job"))).collect()
}

#[track_caller]
fn query(watching: &Prometheus, expr: &str) -> Vec<Value> {
    let answer = watching.get(&format!("/api/v1/query?query={}", http::escaped(expr)));
    let answer = answer.unwrap_or_else(|error| panic!("{expr}: {error}"));
    let mut answer: Value = serde_json::from_str(&answer).expect("Prometheus responds with JSON");
    match answer["data"]["result"].take() {
        Value::Array(series) => series,
        other => panic!("{expr}: {other}"),
    }
}

/// Returns the rules, sped up sixty times. This divides every duration in brackets, every duration after `for:`, and
/// the seconds after `time() - `. Except for the slow groups, the rules are evaluated as often as Prometheus scrapes.
fn hastened(rules: &str) -> String {
    let hastened = rules.lines().map(|line| {
        let (key, value) = line.split_once(": ").unwrap_or((line, ""));
        match key.trim() {
            "for" => return format!("{key}: {}\n", sixtieth(value)),
            // An interval shorter than the scrape interval would find no new samples.
            "interval" if files::seconds(value) < 60 => return format!("{key}: 1s\n"),
            "interval" => return format!("{key}: 5s\n"),
            _ => {}
        }
        let line = with_short_hangs(line);
        let mut parts = line.split('[');
        let before = parts.next().unwrap_or_default();
        let ranges = parts.map(|part| {
            let (range, rest) = part.split_once(']').expect("brackets are closed");
            format!("[{}]{rest}", sixtieth(range))
        });
        let line = format!("{before}{}\n", ranges.collect::<String>());
        let Some((before, ago)) = line.split_once(AGO) else { return line };
        let (seconds, rest) = ago.split_at(ago.find(|c: char| !c.is_ascii_digit()).unwrap_or(ago.len()));
        // A series can be subtracted too, which yields its age.
        let Ok(seconds) = seconds.parse::<u64>() else { return line };
        format!("{before}{AGO}{}{rest}", seconds / 60)
    });
    hastened.collect()
}

/// Lowers the thresholds for a running handler or body, which unlike a record cannot be backdated.
fn with_short_hangs(expr: &str) -> String {
    expr.replace("_seconds) > 300", "_seconds) > 5").replace("running_seconds > 300", "running_seconds > 5")
}

const AGO: &str = "time() - ";

fn sixtieth(duration: &str) -> String {
    format!("{}ms", files::seconds(duration) * 1000 / 60)
}

#[test]
fn provoke_accepts_exactly_one_cause_per_alert() {
    let refusal = served::refusal(&["--provoke", "no_such_cause"]);
    let list = refusal.split("[possible values: ").nth(1).and_then(|rest| rest.split(']').next()).unwrap_or(&refusal);
    let causes: BTreeSet<String> = list.split(", ").map(str::to_owned).collect();
    assert_eq!(causes, files::alerts().iter().map(cause).collect());
}

#[test]
fn speeding_up_the_rules_changes_only_their_durations() {
    let rules = "    interval: 15s\n  expr: rate(a[5m]) > 300 # 5m\n  and b > time() - 900) > 0\n  for: 1h\n";
    let faster = "    interval: 1s\n  expr: rate(a[5000ms]) > 300 # 5m\n  and b > time() - 15) > 0\n  for: 60000ms\n";
    assert_eq!(hastened(rules), faster);
    assert_eq!(hastened("    interval: 5m\n"), "    interval: 5s\n");
    assert_eq!(hastened("  expr: time() - a > 0\n"), "  expr: time() - a > 0\n");
}
