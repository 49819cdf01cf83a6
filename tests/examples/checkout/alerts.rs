//! Evaluates the shipped alerts on the metrics of a shop with declines and crashes.

use std::time::{Duration, UNIX_EPOCH};

use idem::Engine;
use idem::store::protocol::HORIZON;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::{Value, json};
use support::alerts::{self, FIRED, Series};
use tokio::time::{Instant, sleep_until};

use super::example::db::Return;
use super::example::provider::{Endpoint, Fault};
use super::example::shop::Shop;
use super::{listings, shop, survive};

const MINUTES: u32 = 32;
const MINUTE: Duration = Duration::from_mins(1);
const CRASH_MINUTE: u32 = 2;
const RETURNS_SETTLED: &str = "checkout_returns_settled_timestamp_seconds";

async fn order(shop: &Shop, engine: &Engine, cards: &[&str]) -> String {
    let order = shop.create_order(4200).await.expect("an order");
    for card in cards {
        survive(engine, shop.checkout(&order, card, 4200)).await;
    }
    order
}

/// Crashes in a checkout whose customer leaves, in one whose customer retries, and in a refund that is retried.
/// Another refund times out.
async fn crash(shop: &Shop, engine: &Engine) {
    let arm = |endpoint| shop.provider.account().faults.insert(endpoint, Fault::LateCrash);
    arm(Endpoint::Confirm);
    order(shop, engine, &["visa"]).await;
    arm(Endpoint::Confirm);
    let order = order(shop, engine, &["visa", "visa"]).await;
    let payment = shop.db.order(&order).await.expect("the order").payment.expect("its payment");
    for (number, fault) in [(1, Fault::LateCrash), (2, Fault::Timeout)] {
        shop.provider.account().faults.insert(Endpoint::Refund, fault);
        let row = Return { payment: payment.clone(), number, cents: 1000 };
        for _ in 0..2 {
            survive(engine, shop.refund_return(&row)).await;
        }
    }
}

/// Refunds a new order. The request succeeds, but times out.
async fn time_out(shop: &Shop, engine: &Engine) {
    let order = order(shop, engine, &["visa"]).await;
    let payment = shop.db.order(&order).await.expect("the order").payment.expect("its payment");
    shop.provider.account().faults.insert(Endpoint::Refund, Fault::LateTimeout);
    survive(engine, shop.refund_return(&Return { payment, number: 1, cents: 1000 })).await;
}

/// What happens to the refunds.
#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    None,
    /// Instead of the crashes, one refund times out each minute for eight minutes.
    Timeouts,
    LookupsFail,
    LookupsPanic,
    JobStops,
}

async fn run_shop(trouble: Trouble) -> Series {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let mut settled = vec![0.0];
    let shop = shop();
    let engine = Engine::in_memory();
    let _sampler = engine.sample(MINUTE / 2);
    let began = Instant::now();
    let mut series = Series::default();
    for minute in 1..=MINUTES {
        order(&shop, &engine, &["declined", "visa"]).await;
        order(&shop, &engine, &["visa"]).await;
        if trouble == Trouble::Timeouts {
            if (CRASH_MINUTE..CRASH_MINUTE + 8).contains(&minute) {
                time_out(&shop, &engine).await;
            }
        } else if minute == CRASH_MINUTE {
            crash(&shop, &engine).await;
        }
        survive(&engine, shop.settle_orders(30 * MINUTE)).await.expect("no crash").expect("the orders");
        if trouble == Trouble::JobStops && minute > CRASH_MINUTE {
            settled.push(settled[settled.len() - 1]);
        } else {
            let fault = match trouble {
                Trouble::LookupsFail => Some((Endpoint::Read, Fault::Timeout)),
                Trouble::LookupsPanic => Some((Endpoint::Read, Fault::Crash)),
                _ => None,
            };
            shop.provider.account().faults.extend(fault);
            // Unlike the example's job, this continues with the next return after a panic.
            for row in shop.db.open_returns().await.expect("the returns") {
                survive(&engine, shop.refund_return(&row)).await;
            }
            shop.provider.account().faults.clear();
            shop.report_open_returns().await.expect("the returns");
            settled.push(began.elapsed().as_secs_f64() - reported_age(&recorder.handle().render()));
        }
        sleep_until(began + minute * MINUTE).await;
        let scrape = recorder.handle().render();
        let refund = oldest_refund(&engine).await;
        let since_crash = || (minute + 1 - CRASH_MINUTE) * MINUTE;
        series.append(&scrape, minute, |name| if name.contains("payments.refund") { refund } else { since_crash() });
    }
    assert_eq!(shop.db.unsettled_orders().await.expect("the orders"), [""; 0]);
    let settles = matches!(trouble, Trouble::None | Trouble::Timeouts);
    assert_eq!(shop.db.open_returns().await.expect("the returns").is_empty(), settles);
    series.0.insert(RETURNS_SETTLED.to_owned(), settled);
    series
}

/// Returns how many seconds the example's gauge is behind the wall clock.
fn reported_age(text: &str) -> f64 {
    let settled = text.lines().find_map(|line| line.strip_prefix(RETURNS_SETTLED)).expect("the gauge");
    UNIX_EPOCH.elapsed().expect("a time").as_secs_f64() - settled.trim().parse::<f64>().expect("a number")
}

/// Returns the age of the oldest refund in doubt on the paused clock, which its TTL follows.
async fn oldest_refund(engine: &Engine) -> Duration {
    let unresolved = engine.unresolved("payments.refund", Duration::ZERO).await.expect("a listing");
    let ttl = unresolved.iter().filter_map(|(_, record)| record.expires_in).min();
    let whole_ttl = 30 * 24 * 60 * MINUTE + Duration::from_millis(HORIZON);
    ttl.map_or(Duration::ZERO, |ttl| whole_ttl.saturating_sub(ttl))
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

/// Expects that `query` selects exactly these alerts and operations.
fn expect(query: &str, expected: &[(&str, &str)]) -> Value {
    alerts::expect(query, MINUTES, expected)
}

/// Evaluates `checks` with the shipped rules and the page's own, on the metrics of the shop.
async fn evaluate(trouble: Trouble, checks: &[Value]) {
    let alert = listings("yaml").find(|yaml| yaml.starts_with("- alert:")).expect("the page's alert");
    let own = format!("groups:\n  - name: shop\n    rules:\n    {}", alert.replace('\n', "\n    "));
    run_shop(trouble).await.check(&[own], checks);
}

/// Returns a query for the alerts that have fired, and that the page's routes do not discard.
fn remaining() -> String {
    format!("{FIRED} unless ({})", exclusions().join(" or "))
}

#[tokio::test(start_paused = true)]
async fn declines_and_crashes_leave_only_the_warning_about_a_refund_that_was_sent_again() {
    let raised = [
        ("IdemRetries", "orders.checkout"),
        ("IdemTakeovers", "orders.checkout"),
        ("IdemTakeovers", "payments.refund"),
        ("IdemNotRetried", "orders.checkout"),
    ];
    evaluate(Trouble::None, &[expect(FIRED, &raised), expect(&remaining(), &[("IdemTakeovers", "payments.refund")])])
        .await;
}

#[tokio::test(start_paused = true)]
async fn refunds_that_their_lookups_find_raise_no_alert() {
    evaluate(Trouble::Timeouts, &[expect(&remaining(), &[])]).await;
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_stays_in_doubt_raises_the_pages_alert_and_one_critical_alert_of_idem() {
    let own = r#"last_over_time(ALERTS{alertstate="firing",alertname="ReturnNotRefunded"}[1h])"#;
    let undiscarded = format!("count({own} and ({}))", remaining());
    let check = json!({"expr": undiscarded, "eval_time": format!("{MINUTES}m"), "exp_samples": [{"value": 1}]});
    let critical = r#"last_over_time(ALERTS{alertstate="firing",severity="critical",operation="payments.refund"}[1h])"#;
    for (trouble, alert) in [
        (Trouble::LookupsFail, "IdemRecoveryStuck"),
        (Trouble::LookupsPanic, "IdemRecoveryStuck"),
        (Trouble::JobStops, "IdemUnresolved"),
    ] {
        evaluate(trouble, &[check.clone(), expect(critical, &[(alert, "payments.refund")])]).await;
    }
}
