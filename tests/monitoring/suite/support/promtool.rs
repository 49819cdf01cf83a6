//! Runs Prometheus's `promtool`.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use test_support::{find_program, prometheus, skip};

use super::files;

/// Debian's Prometheus comes with promtool, but conda-forge's does not.
fn find() -> Option<PathBuf> {
    let beside_prometheus = prometheus::find().map(|program| program.with_file_name("promtool"));
    beside_prometheus.filter(|program| program.exists()).or_else(|| find_program("promtool"))
}

/// Returns whether Prometheus and promtool are installed, and otherwise reports the test as skipped.
pub(crate) fn is_installed() -> bool {
    let is_installed = prometheus::find().is_some() && find().is_some();
    if !is_installed {
        skip::missing("prometheus with promtool");
    }
    is_installed
}

/// Runs promtool in `dashboards/` with `input` on its standard input. An error contains its output.
pub(crate) fn run(args: &[&str], input: &str) -> Result<(), String> {
    let mut command = Command::new(find().expect("promtool is installed"));
    command.args(args).current_dir(files::dir()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("promtool starts");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("promtool reads its input");
    let output = child.wait_with_output().expect("promtool exits");
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // A lint does not always change the exit status.
    let has_passed = output.status.success() && !report.contains("lint");
    if has_passed { Ok(()) } else { Err(format!("{}: {report}", output.status)) }
}

/// Runs `cases` on rule files with the texts `rules`, whose groups are evaluated in order once per `interval`.
pub(crate) fn test_rules(rules: &[String], interval: &str, cases: &[Value]) -> Result<(), String> {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).expect("the directory is writable");
        path.display().to_string()
    };
    let paths: Vec<_> = rules.iter().enumerate().map(|(index, text)| write(&format!("{index}.yml"), text)).collect();
    let lines = rules.iter().flat_map(|text| text.lines());
    let order: Vec<_> = lines.filter_map(|line| line.strip_prefix("  - name: ")).collect();
    let test = json!({"rule_files": paths, "evaluation_interval": interval, "group_eval_order": order, "tests": cases});
    // JSON is valid YAML.
    run(&["test", "rules", &write("test.yml", &format!("{test:#}"))], "")
}

/// Returns a case whose input `series` have a sample each minute.
pub(crate) fn case(series: &[Value], checks: &[Value]) -> Value {
    json!({"interval": "1m", "input_series": series, "promql_expr_test": checks})
}

/// Unlike `unwrap`, this keeps the line breaks of promtool's report.
#[track_caller]
pub(crate) fn assert_passed(result: Result<(), String>) {
    if let Err(report) = result {
        panic!("{report}");
    }
}
