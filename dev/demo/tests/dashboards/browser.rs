//! The page of `demo serve --dashboard`. Tests whose names start with `in_chromium` run in `cargo xtask ci`.

use std::fs;
use std::io::Read;
use std::process::Stdio;
use std::time::Duration;

use test_support::{Prometheus, Signal, chromium, expect_within, http, wait_until};

use crate::files;
use crate::tools::{self, Served};

const LIMIT: Duration = Duration::from_secs(170);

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

fn has_programs() -> bool {
    let has_chromium = chromium::find().is_some();
    if !has_chromium {
        test_support::skip::missing("chromium");
    }
    has_chromium && tools::is_there()
}

/// Waits until a query has a result, which costs far less than starting a browser.
#[track_caller]
fn await_data(port: u16, query: &str) {
    let path = format!("/api/v1/query?query={}", http::escaped(query));
    expect_within(LIMIT, || {
        std::thread::sleep(Duration::from_millis(250));
        http::get(port, &path).is_ok_and(|answer| answer.contains(r#""value""#))
    });
}

/// Returns the page's text nodes, separated by `|`, once they contain all of `expected`.
#[track_caller]
fn await_text(url: &str, expected: &[&str]) -> String {
    let mut text = String::new();
    let is_shown = wait_until(LIMIT, || {
        let dom = chromium::visit(url, &["--dump-dom"]).expect("Chromium runs");
        let nodes = dom.split('<').filter_map(|tag| Some(tag.rsplit_once('>')?.1.trim()));
        text = nodes.filter(|node| !node.is_empty()).collect::<Vec<_>>().join("|");
        expected.iter().all(|part| text.contains(part))
    });
    assert!(is_shown, "expected {expected:?} in {text}");
    text
}

#[test]
fn in_chromium_the_dashboard_shows_its_summary_and_a_firing_alert() {
    if !has_programs() {
        return;
    }
    let mut served = Served::start(&["--dashboard", "--rate", "8", "--provoke", "lost_records"]);
    served.port();
    let (url, port) = served.dashboard();
    await_data(port, r#"ALERTS{alertname="IdemLostRecords", alertstate="firing"}"#);
    let expected = [
        "Are duplicates being suppressed?|Yes|",
        "May anything have run twice?|Yes, see why below|",
        "|replayed|",
        "|IdemLostRecords|The store is losing records of payments.charge|",
    ];
    let text = await_text(&url, &expected);
    let share = text.split_once("stored result (5 min)|").and_then(|(_, rest)| rest.split_once("%|")?.0.parse().ok());
    assert!(share.is_some_and(|share: f64| share > 0.0 && share < 100.0), "{text}");
}

#[test]
fn in_chromium_numbers_are_exact_and_labels_stay_text() {
    if !has_programs() {
        return;
    }
    let [page, script, panels, dashboard] =
        ["render/page.html", "render/page.js", "render/panels.js", "grafana.json"].map(files::read);
    let files = [
        ("known.yml", KNOWN),
        ("user/index.html", &page),
        ("user/page.js", &script),
        ("user/panels.js", &panels),
        ("user/grafana.json", &dashboard),
    ];
    let prometheus = Prometheus::start("rule_files: [known.yml]", &files).unwrap();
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

#[test]
fn a_signal_stops_the_demo_and_its_servers() {
    if !tools::is_there() {
        return;
    }
    for signal in [Signal::INT, Signal::TERM] {
        let temporary = tempfile::tempdir().unwrap();
        let mut served = Served::spawn(tools::serve(&["--dashboard", "--healthy"]).env("TMPDIR", temporary.path()));
        served.port();
        let (_, port) = served.dashboard();
        assert!(http::get(port, "/user/").unwrap().contains("Firing alerts"));
        test_support::stop(&mut served.child, signal).unwrap();
        assert!(http::get(port, "/user/").is_err());
        // A server's directory is removed after its process has ended.
        assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);
    }
}

#[test]
fn without_prometheus_the_demo_says_so_and_serves_its_metrics() {
    let mut command = tools::serve(&["--dashboard", "--healthy"]);
    let mut served = Served::spawn(command.env("IDEM_PROMETHEUS", "/no/such/program").stderr(Stdio::piped()));
    let port = served.port();
    let mut errors = served.child.stderr.take().unwrap();
    expect_within(LIMIT, || http::get(port, "/metrics").is_ok_and(|text| text.contains("idem_calls_total")));
    drop(served);
    let mut message = String::new();
    errors.read_to_string(&mut message).unwrap();
    assert!(message.contains("serving metrics without the dashboard"), "{message}");
}
