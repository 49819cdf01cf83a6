//! Evaluates the shipped rules with `promtool test rules`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use serde_json::{Value, json};

use super::{Alert, Traffic};

const FILES: [(&str, &str); 2] = [
    ("rules.yml", include_str!("../../../../dashboards/prometheus/rules.yml")),
    ("alerts.yml", include_str!("../../../../dashboards/prometheus/alerts.yml")),
];

pub(super) fn find() -> Option<PathBuf> {
    Some(test_support::prometheus::find()?.with_file_name("promtool"))
}

/// Returns `true` if a rule mentions a series whose name starts with `name`.
pub(super) fn is_read(name: &str) -> bool {
    // The renewer registers its histogram for each observation, so the search is done in advance.
    static NAMES: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
        let words = FILES.iter().flat_map(|(_, text)| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
        words.filter(|word| word.starts_with("idem_")).collect()
    });
    NAMES.iter().any(|read| read.starts_with(name))
}

/// Expects exactly these `alerts` to have fired in the `range` before `time`.
fn expectation(job: &str, alerts: &[Alert], range: &str, time: &str) -> Value {
    let firing = format!(r#"ALERTS{{job="{job}",alertstate="firing"}}[{range}]"#);
    let sample = |(alert, operation): &Alert| json!({ "labels": format!(r#"{{alertname="{alert}",operation="{operation}"}}"#), "value": 1 });
    json!({
        "expr": format!("group by (alertname, operation) (count_over_time({firing}))"),
        "eval_time": time,
        "exp_samples": alerts.iter().map(sample).collect::<Vec<_>>(),
    })
}

/// Evaluates the rules once per minute, for all the traffic at once, and compares the alerts of each with its own.
pub(super) fn assert_alerts(program: &Path, traffic: &[Traffic]) {
    let mut input = Vec::new();
    let mut expectations = Vec::new();
    for Traffic { name, day, in_first_hour, later } in traffic {
        let series = day.input_series(name);
        assert!(series.iter().any(|(series, _)| series.starts_with(idem::metrics::CALLS)), "{name} has no calls");
        input.extend(series.into_iter().map(|(series, values)| json!({ "series": series, "values": values })));
        expectations.push(expectation(name, in_first_hour, "1h", "1h"));
        expectations.push(expectation(name, later, "23h", "24h"));
    }
    let lines = FILES.iter().flat_map(|(_, text)| text.lines());
    let groups: Vec<_> = lines.filter_map(|line| line.strip_prefix("  - name: ")).collect();
    let test = json!({
        "rule_files": FILES.map(|(name, _)| name),
        "evaluation_interval": "1m",
        "group_eval_order": groups,
        "tests": [{ "interval": "1m", "input_series": input, "promql_expr_test": expectations }],
    });

    let dir = tempfile::tempdir().expect("a directory");
    // JSON is also YAML.
    let test = format!("{test:#}");
    for (name, text) in FILES.into_iter().chain([("test.yml", test.as_str())]) {
        fs::write(dir.path().join(name), text).expect("a file");
    }
    let mut command = Command::new(program);
    command.args(["test", "rules", "test.yml"]).current_dir(&dir);
    let output = command.output().expect("promtool is beside prometheus");
    let report = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{}", report.concat());
}
