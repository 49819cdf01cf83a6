//! Evaluates the shipped alerts on the metrics of a shop with declines and crashes.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use idem::Engine;
use idem::metrics::{COUNTED_SINCE_SECONDS, OLDEST_UNRESOLVED_SECONDS};
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::{Value, json};
use test_support::{prometheus, skip};
use tokio::time::{Instant, sleep_until};

use super::example::provider::{Endpoint, Fault};
use super::example::shop::Shop;
use super::{listings, shop, survive};

const MINUTES: u32 = 20;
const MINUTE: Duration = Duration::from_secs(60);
const CRASH_MINUTE: u32 = 2;
/// The example's job waits for five minutes, and can then take another to run.
const SETTLING_MINUTE: u32 = CRASH_MINUTE + 6;

/// The values of each series, one for each minute.
type Series = BTreeMap<String, Vec<f64>>;

async fn order(shop: &Shop, engine: &Engine, cards: &[&str]) -> String {
    let order = shop.create_order(4200).await.expect("an order");
    for card in cards {
        survive(engine, shop.checkout(&order, card, 4200)).await;
    }
    order
}

/// Crashes in a checkout whose customer leaves, in one whose customer retries, and in a refund that is retried.
async fn crash(shop: &Shop, engine: &Engine) {
    let arm = |endpoint| shop.provider.account().faults.insert(endpoint, Fault::LateCrash);
    arm(Endpoint::Confirm);
    order(shop, engine, &["visa"]).await;
    arm(Endpoint::Confirm);
    let order = order(shop, engine, &["visa", "visa"]).await;
    let payment = shop.db.order(&order).await.expect("the order").payment.expect("its payment");
    arm(Endpoint::Refund);
    for _ in 0..2 {
        survive(engine, shop.refund(&payment, 1, 1000)).await;
    }
}

async fn run_shop() -> Series {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics_025::set_default_local_recorder(&recorder);
    let shop = shop();
    let engine = Engine::in_memory();
    let _sampler = engine.sample(MINUTE / 2);
    let began = Instant::now();
    let mut series = Series::new();
    for minute in 1..=MINUTES {
        order(&shop, &engine, &["declined", "visa"]).await;
        order(&shop, &engine, &["visa"]).await;
        if minute == CRASH_MINUTE {
            crash(&shop, &engine).await;
        }
        survive(&engine, shop.settle_orders(30 * MINUTE)).await.expect("no crash").expect("the orders");
        if minute >= SETTLING_MINUTE {
            survive(&engine, shop.settle_refunds(Duration::ZERO)).await.expect("no crash").expect("the refunds");
        }
        sleep_until(began + minute * MINUTE).await;
        scrape(&recorder.handle().render(), minute, &mut series);
    }
    assert!(shop.db.unsettled_orders().await.expect("the orders").is_empty());
    series
}

/// Appends a minute's samples. Two gauges follow the wall clock, so this converts them to the paused one.
fn scrape(text: &str, minute: u32, series: &mut Series) {
    for (name, value) in text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' ')) {
        let mut value: f64 = value.parse().expect("a number");
        if name.starts_with(COUNTED_SINCE_SECONDS) {
            value = 0.0;
        }
        if name.starts_with(OLDEST_UNRESOLVED_SECONDS) && value > 0.0 {
            value = f64::from(minute + 1 - CRASH_MINUTE) * 60.0;
        }
        let values = series.entry(name.to_owned()).or_default();
        values.resize(minute as usize, 0.0);
        values.push(value);
    }
}

/// Returns a selector for each of the page's Alertmanager routes, whose matchers are also valid in a query.
fn exclusions() -> Vec<String> {
    let routes = listings("yaml").flat_map(|yaml| yaml.split("matchers:").skip(1));
    let selector = |route: &str| {
        let items = route.lines().filter_map(|line| line.trim().strip_prefix("- "));
        let matchers: Vec<_> = items.take_while(|item| item.contains('=')).collect();
        format!("last_over_time(ALERTS{{{}}}[1h])", matchers.join(","))
    };
    routes.map(selector).collect()
}

/// Expects that `alerts` selects exactly these alerts and operations.
fn expect(alerts: &str, expected: &[(&str, &str)]) -> Value {
    let sample = |(alert, operation): &(&str, &str)| {
        let labels = format!(r#"{{alertname="{alert}",operation="{operation}"}}"#);
        json!({"labels": labels, "value": 1})
    };
    json!({
        "expr": format!("max by (alertname, operation) ({alerts})"),
        "eval_time": format!("{MINUTES}m"),
        "exp_samples": expected.iter().map(sample).collect::<Vec<_>>(),
    })
}

#[tokio::test(start_paused = true)]
async fn the_page_excludes_every_alert_that_declines_and_crashes_raise() {
    let Some(prometheus) = prometheus::find() else { return skip::missing("prometheus") };
    let input = |(name, values): (String, Vec<f64>)| {
        let values: Vec<_> = values.iter().map(f64::to_string).collect();
        json!({"series": name, "values": values.join(" ")})
    };
    let inputs: Vec<_> = run_shop().await.into_iter().map(input).collect();

    let fired = r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#;
    let raised = [
        ("IdemRetries", "orders.checkout"),
        ("IdemTakeovers", "orders.checkout"),
        ("IdemUnresolved", "orders.checkout"),
        ("IdemUnknownOutcomes", "payments.refund"),
    ];
    let remaining = format!("{fired} unless ({})", exclusions().join(" or "));
    let checks = [expect(fired, &raised), expect(&remaining, &[])];
    let rules =
        ["rules", "alerts"].map(|name| format!("{}/dashboards/prometheus/{name}.yml", env!("CARGO_MANIFEST_DIR")));
    let test = json!({"interval": "1m", "input_series": inputs, "promql_expr_test": checks});
    // JSON is valid YAML.
    let suite = json!({"rule_files": rules, "evaluation_interval": "1m", "tests": [test]});
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, suite.to_string()).unwrap();

    let mut promtool = Command::new(prometheus.with_file_name("promtool"));
    let output = promtool.args(["test", "rules"]).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
