//! The page in `dashboards/render`. Tests whose names start with `in_chromium` run in `cargo xtask release-check`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use idem::{Engine, Error, ErrorKind, RedisStore};
use prometheus::{Registry, TextEncoder};
use test_support::prometheus::with_interval;
use test_support::{Prometheus, RedisServer};

use crate::bridges::recipes;
use crate::support::files;
use crate::support::page::{await_data, await_text, has_programs};

/// Records known series: a quarter of the calls are duplicates, and seven outcomes are unknown. Labels and annotations
/// contain markup.
const KNOWN: &str = r"
groups:
  - name: known
    interval: 1s
    rules:
      - {record: idem_counted_since_seconds, expr: vector(0)}
      - {record: idem_calls_total, expr: vector(4 * time()), labels: {operation: <u>pay</u>, outcome: executed}}
      - {record: idem_duplicates_suppressed_total, expr: vector(time()), labels: {operation: <u>pay</u>}}
      - {record: idem_records, expr: vector(7), labels: {status: unknown}}
      - {alert: Firing, expr: vector(1), annotations: {summary: <u>summary</u>}}
      - {alert: Pending, expr: vector(1), for: 1h}
";

/// Starts a Prometheus that scrapes `jobs` each second, evaluates `rules` and serves the page.
fn start_prometheus(jobs: &str, rules: &str) -> Prometheus {
    let [page, script, panels, dashboard] =
        ["render/page.html", "render/page.js", "render/panels.js", "grafana.json"].map(files::read);
    let files = [
        ("rules.yml", rules),
        ("user/index.html", &page),
        ("user/page.js", &script),
        ("user/panels.js", &panels),
        ("user/grafana.json", &dashboard),
    ];
    let config = format!("global: {{scrape_interval: 1s}}\nrule_files: [rules.yml]\nscrape_configs: [{jobs}]");
    Prometheus::start(&config, &files).expect("Prometheus starts")
}

#[test]
fn in_chromium_numbers_are_exact_and_labels_stay_text() {
    if !has_programs() {
        return;
    }
    let prometheus = start_prometheus("", KNOWN);
    await_data(prometheus.port(), "count_over_time(idem_calls_total[5m]) > 3");
    let expected = [
        "stored result (5 min)|25.0%|",
        "still unknown|7|",
        "May anything have run twice?|No data|",
        "|&lt;u&gt;pay&lt;/u&gt;|25%|",
        "Firing alerts|Firing|&lt;u&gt;summary&lt;/u&gt;|",
    ];
    assert!(!await_text(&prometheus.page(), &expected).contains("Pending"));
}

/// Makes the tutorial's three calls on Redis, and returns the metrics in Prometheus's text format.
#[tokio::main(flavor = "current_thread")]
async fn metrics_of_the_tutorial() -> String {
    let registry = Registry::new();
    let recorder = recipes::prometheus::recorder(&registry).expect("the registry is empty");
    let _recorder = metrics_024::set_default_local_recorder(&recorder);
    let server = RedisServer::start().expect("Redis starts");
    let engine = Engine::new(RedisStore::from_url(&server.url()).expect("the URL is valid"));
    let ship = || engine.operation("orders.ship").key("order-2").fingerprint(&());
    let retry = async || ship().run(async |_| Ok::<u32, Error>(2)).await.map_err(|error| error.kind());

    let first = ship().run(async |_| {
        assert_eq!(retry().await, Err(ErrorKind::InFlight));
        Ok::<u32, Error>(1)
    });
    first.await.expect("the first call runs");
    assert_eq!(retry().await, Ok(1));
    TextEncoder::new().encode_to_string(&registry.gather()).expect("the metrics are valid")
}

/// Responds to every request with `metrics` until the process exits, and returns the port.
fn expose(metrics: &str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let response = format!("HTTP/1.0 200 OK\r\ncontent-type: text/plain; version=0.0.4\r\n\r\n{metrics}");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // Closing a connection with an unread request would reset it.
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            let _ = stream.write_all(response.as_bytes());
        }
    });
    port
}

/// All three calls precede the first scrape, so Prometheus never sees a counter rise.
#[test]
fn in_chromium_the_tutorial_shows_one_duplicate_and_one_conflict() {
    if !has_programs() {
        return;
    }
    let port = expose(&metrics_of_the_tutorial());
    let job = format!("{{job_name: shop, static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}");
    let rules = with_interval(&files::read("prometheus/rules.yml"), "1s");
    let prometheus = start_prometheus(&job, &rules);
    await_data(prometheus.port(), "idem:conflicts:count1h");
    let expected = [
        "Are duplicates being suppressed?|Yes|",
        "Are calls conflicting?|Yes, over 20%|",
        "May anything have run twice?|No sign of it|",
        "stored result (5 min)|33.3%|",
        "in flight (5 min)|33.3%|",
        "In the last hour, at least|calls|3|duplicates|1|conflicts|1|",
    ];
    await_text(&prometheus.page(), &expected);
}
