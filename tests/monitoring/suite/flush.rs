//! A cache that shares idem's database is cleared, and the shipped alerts notice.

use std::cell::Cell;
use std::time::Duration;

use idem::{Engine, Error, Policy, RedisStore};
use prometheus::{Registry, TextEncoder};
use serde_json::json;
use test_support::RedisServer;

use crate::bridges::recipes;
use crate::support::{files, promtool};

#[tokio::test]
async fn a_payment_that_runs_twice_after_a_flush_fires_the_incident_alert() {
    if !promtool::is_installed() {
        return;
    }
    let registry = Registry::new();
    let recorder = recipes::prometheus::recorder(&registry).unwrap();
    let _recorder = metrics_024::set_default_local_recorder(&recorder);
    let server = RedisServer::start().unwrap();
    let engine = Engine::new(RedisStore::from_url(&server.url()).unwrap());
    let charges = Cell::new(0);
    let pay_and_scrape = async || {
        let charge = async |_| {
            charges.set(charges.get() + 1);
            Ok::<(), Error>(())
        };
        let operation = engine.operation("payments.charge").policy(Policy::new().at_most_once());
        operation.key("order").run(charge).await.unwrap();
        // A listing polls the server, as the sampler's does.
        engine.unresolved("payments.charge", Duration::ZERO).await.unwrap();
        TextEncoder::new().encode_to_string(&registry.gather()).unwrap()
    };

    server.accepts(&["SET", "cache:page", "html"]).unwrap();
    let before = pay_and_scrape().await;
    server.accepts(&["FLUSHDB"]).unwrap();
    // The only record reveals the flush by its TTL, which must differ by more than two clocks can.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let after = pay_and_scrape().await;
    assert_eq!(charges.get(), 2);

    let samples = |scrape: &str| -> Vec<(String, String)> {
        let lines = scrape.lines().filter(|line| line.starts_with("idem_store_incidents_total"));
        lines.filter_map(|line| line.rsplit_once(' ')).map(|(series, value)| (series.into(), value.into())).collect()
    };
    let before = samples(&before);
    let series = samples(&after).into_iter().map(|(series, last)| {
        let (_, first) = before.iter().find(|(other, _)| *other == series).expect("it starts at zero");
        json!({ "series": series, "values": format!("{first} {first} {last} {last}") })
    });
    let firing = r#"count by (alertname, reason) (ALERTS{alertstate="firing"})"#;
    let expected = json!([{ "labels": r#"{alertname="IdemStoreIncidents", reason="flush"}"#, "value": 1 }]);
    let checks = [
        json!({ "expr": firing, "eval_time": "1m", "exp_samples": [] }),
        json!({ "expr": firing, "eval_time": "3m", "exp_samples": expected }),
    ];
    let case = promtool::case(&series.collect::<Vec<_>>(), &checks);
    promtool::assert_passed(promtool::test_rules(&files::rule_files(), "1m", &[case]));
}
