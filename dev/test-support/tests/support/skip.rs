use std::process::{Command, Output};

use test_support::skip::{self, LOG_VARIABLE};

const CHILD: &str = "IDEM_TEST_CHILD";
const NAME: &str = "skip::a_missing_program_is_reported_and_fails_in_ci";

fn child(ci: &str) -> (Output, String) {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["--exact", NAME]).env(CHILD, "1").env("CI", ci).env(LOG_VARIABLE, log.path());
    (command.output().expect("it runs"), std::fs::read_to_string(log.path()).expect("text"))
}

#[test]
fn a_missing_program_is_reported_and_fails_in_ci() {
    if std::env::var_os(CHILD).is_some() {
        return skip::missing("abacus");
    }
    let (output, log) = child("");
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains(&format!("SKIPPED {NAME}: it needs abacus")));
    assert_eq!(log, format!("{NAME}\n"));

    let (output, log) = child("true");
    assert!(!output.status.success());
    assert_eq!(log, "");
}
