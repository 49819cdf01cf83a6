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

    let count = |operation: &str, name: &str| run[operation][name].as_u64().unwrap();
    assert!(count("charges", "blocked") > 0, "{run}");
    assert!(count("refunds", "recovered") > 0, "{run}");
    assert!(count("refunds", "rejected") > 0, "{run}");
    assert!(count("refunds", "resent") > 0, "{run}");
    assert_eq!(count("refunds", "settled"), count("refunds", "keys"), "{run}");
    assert_eq!((count("charges", "repeated"), count("refunds", "repeated")), (0, 0), "{run}");
}

/// Every run starts with charges whose reply is lost or late, and retries them in its audit. This store loses nothing,
/// so no fault can excuse the repeats.
#[test]
fn the_checker_fails_without_at_most_once() {
    let args =
        "--setup redis-aof --fault flush-scripts --seconds 1 --seed 1 --options none --without-at-most-once --json";
    let output = Command::new(env!("CARGO_BIN_EXE_chaos")).args(args.split(' ')).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("unexplained ChargedTwice"), "{stderr}");
    let run = &serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()["runs"][0];
    assert!(run["charges"]["repeated"].as_u64() > Some(0), "{run}");
    assert_eq!(run["refunds"]["repeated"], 0, "{run}");
}
