//! Runs the program as a script would.

use std::process::Command;

#[test]
fn chaos_prints_its_counts_as_one_line_of_json() {
    let args = ["--setup", "redis-aof", "--seconds", "1", "--seed", "1", "--options", "cache", "--json"];
    let output = Command::new(env!("CARGO_BIN_EXE_chaos")).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert_eq!(stdout.lines().count(), 1);
    let run = &serde_json::from_str::<serde_json::Value>(&stdout).unwrap()["runs"][0];
    assert_eq!(run["setup"], "redis-aof");
    assert_eq!(run["options"], serde_json::json!(["cache"]));
    assert_eq!((run["faults"].as_u64(), run["unexplained"].as_u64()), (Some(2), Some(0)));
    assert!(run["calls"].as_u64() > run["keys"].as_u64());
}
