//! Evaluates the shipped alerts on the metrics of orders that were finished before their keys were settled.
//!
//! The shop has no other traffic, which would dilute the ratios of conflicts and retries.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use idem::metrics::{COUNTED_SINCE_SECONDS, OLDEST_BLOCKED_SECONDS, OLDEST_UNRESOLVED_SECONDS, SAMPLER_UP};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde_json::json;
use test_support::{prometheus, skip};

use crate::early_lookup::AFTER_THE_CHARGE;
use crate::events::on_both_stores;
use crate::plain;
use crate::process::Call;
use crate::shop::{Shop, eventually, paid};

const MINUTES: u32 = 25;
const FAULT_MINUTE: u32 = 3;
/// The orders that meet the fault. One alone would stay below the alerts' minimum counts.
const ORDERS: [&str; 3] = ["a", "b", "c"];

/// The values of each series, one for each minute.
type Series = BTreeMap<String, Vec<f64>>;

/// Runs `fault` halfway between two rounds of the job, and returns the shop's metrics.
async fn run(shop: &Shop, has_job: bool, fault: impl AsyncFn()) -> Series {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let mut series = Series::new();
    shop.pay("d", "visa").await.unwrap();
    for minute in 1..=MINUTES {
        shop.advance("30 seconds").await;
        if minute == FAULT_MINUTE {
            fault().await;
            for order in ORDERS {
                shop.webhook(order).await.unwrap();
                assert_eq!(shop.books(order).await, paid());
            }
        }
        shop.advance("30 seconds").await;
        if has_job {
            shop.job_after("0 seconds").await;
        }
        append(&scrape(shop, &recorder.handle()).await, minute, &mut series);
    }
    series
}

/// Returns the metrics after a new sample of the store.
async fn scrape(shop: &Shop, metrics: &PrometheusHandle) -> String {
    let is_up = || metrics.render().lines().any(|line| line == format!("{SAMPLER_UP} 1"));
    eventually("the previous sampler has stopped", async || !is_up()).await;
    let _sampler = shop.engine.sample(Duration::from_mins(1));
    eventually("the store is sampled", async || is_up()).await;
    metrics.render()
}

/// Appends a minute's samples. Three gauges follow the wall clock, so this converts them to the shop's time.
fn append(text: &str, minute: u32, series: &mut Series) {
    for (name, value) in text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' ')) {
        let mut value: f64 = value.parse().unwrap();
        if name.starts_with(COUNTED_SINCE_SECONDS) {
            value = 0.0;
        }
        if [OLDEST_UNRESOLVED_SECONDS, OLDEST_BLOCKED_SECONDS].iter().any(|age| name.starts_with(age)) && value > 0.0 {
            value = f64::from((minute + 1 - FAULT_MINUTE) * 60);
        }
        let values = series.entry(name.to_owned()).or_default();
        values.resize(minute as usize, 0.0);
        values.push(value);
    }
}

/// Checks that exactly these alerts have fired, each for its operation.
fn assert_fired(shop: &Shop, series: &Series, alerts: &[(&str, &str)]) {
    let Some(prometheus) = prometheus::find() else { return skip::missing("prometheus") };
    let input = |(name, values): (&String, &Vec<f64>)| {
        let values: Vec<_> = values.iter().map(f64::to_string).collect();
        json!({"series": name, "values": values.join(" ")})
    };
    let labels = alerts.iter().map(|(alert, operation)| format!(r#"{{alertname="{alert}",operation="{operation}"}}"#));
    let check = json!({
        "expr": r#"group by (alertname, operation) (last_over_time(ALERTS{alertstate="firing"}[1h]))"#,
        "eval_time": format!("{MINUTES}m"),
        "exp_samples": labels.map(|labels| json!({"labels": labels, "value": 1})).collect::<Vec<_>>(),
    });
    let inputs: Vec<_> = series.iter().map(input).collect();
    let case = json!({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]});

    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../dashboards/prometheus");
    let files = ["rules.yml", "alerts.yml"].map(|file| format!("{directory}/{file}"));
    let rules = files.each_ref().map(|file| fs::read_to_string(file).unwrap()).concat();
    let order: Vec<_> = rules.lines().filter_map(|line| line.strip_prefix("  - name: ")).collect();
    let test = json!({"rule_files": files, "evaluation_interval": "1m", "group_eval_order": order, "tests": [case]});
    let path = shop.dir.path().join("alerts.test.yml");
    // JSON is valid YAML.
    fs::write(&path, format!("{test:#}")).unwrap();
    let mut promtool = Command::new(prometheus.with_file_name("promtool"));
    let output = promtool.args(["test", "rules"]).arg(path).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

async fn lose_replies(shop: &Shop) {
    for order in ORDERS {
        shop.pay(order, "lost").await.unwrap();
    }
}

async fn a_500_after_the_charge_raises_no_alert(start: impl AsyncFn() -> Option<Shop>) {
    let Some(shop) = start().await else { return };
    let series = run(&shop, true, async || lose_replies(&shop).await).await;
    assert_fired(&shop, &series, &[]);
}

async fn a_crash_after_the_charge_raises_only_the_warning_about_that_crash(start: impl AsyncFn() -> Option<Shop>) {
    let Some(shop) = start().await else { return };
    let crash = async || {
        for order in ORDERS {
            let call = Call::Pay { tenant: 1, order: order.to_owned(), card: "visa" };
            shop.pause(plain::call, call, AFTER_THE_CHARGE).await.unwrap().kill().await;
        }
        shop.advance("1 minute").await;
    };
    let series = run(&shop, true, crash).await;
    assert_fired(&shop, &series, &[("IdemTakeovers", "payments.pay")]);
}

on_both_stores!(
    a_500_after_the_charge_raises_no_alert,
    a_crash_after_the_charge_raises_only_the_warning_about_that_crash
);

#[tokio::test]
async fn without_the_job_the_key_of_a_finished_order_raises_an_alert() {
    let Some(shop) = Shop::start().await else { return };
    let series = run(&shop, false, async || lose_replies(&shop).await).await;
    assert_fired(&shop, &series, &[("IdemUnresolved", "payments.charge")]);
}
