//! `resolve --from` with input that is large or repetitive.

use crate::support::{Shell, leave_unknown, offline, redis};

const RECORD: &str = r#""id":"pay::a","status":"unknown","fence":1"#;
const MIB: usize = 1 << 20;

/// Ends a command that needs more than 40 MiB of data, or a minute of CPU time, which only a hang exceeds.
const LIMITS: &str = "ulimit -d 40960; ulimit -t 60";

/// Repeats `item` to fill `size` bytes.
fn fill(item: &str, size: usize) -> String {
    item.repeat(size / item.len())
}

/// Checks that `content` is rejected within the limits, and returns the messages.
#[track_caller]
fn reject(shell: &Shell, content: &str) -> String {
    shell.write("file", content);
    shell.exits(2, &format!("{LIMITS}; idem resolve --from file --yes"))
}

#[tokio::test]
async fn a_response_has_at_most_a_thousand_headers() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let fence = &shell.show("pay::a")["fence"];
    let entry = |count| {
        let headers: Vec<_> = (0..count).map(|number| format!("x-{number}: 1")).collect();
        format!(r#"{{"id":"pay::a","status":"unknown","fence":{fence},"http":{{"status":200,"headers":{headers:?}}}}}"#)
    };
    for count in [25_000, 1001] {
        assert!(reject(&shell, &entry(count)).starts_with("line 1: a response can have at most 1000 headers"));
    }
    shell.write("file", entry(1000));
    shell.prints(0, "idem resolve --from file --yes", ": 1 changed.");
    assert_eq!(shell.show("pay::a")["result"]["headers"].as_array().unwrap().len(), 1000);
}

#[test]
fn a_truncated_entry_takes_little_more_memory_than_its_text() {
    let (_port, shell) = offline();
    let entry = format!(r#"{{{RECORD},"completed":[{}"#, fill(r#"{"cents":4200},"#, 17 * MIB));
    for content in [format!("[{entry}"), entry] {
        let printed = reject(&shell, &content);
        assert!(printed.starts_with("line 1: invalid JSON") && printed.contains("unexpected end"), "{printed}");
    }
}

#[test]
fn an_entry_with_many_small_parts_takes_little_more_memory_than_its_text() {
    let (_port, shell) = offline();
    let items = fill("0,", 5 * MIB);
    let fields = fill(r#""a":0,"#, 5 * MIB);
    for (fields, expected) in [
        (format!(r#"{RECORD},"completed":[{items}{{"a":1,"a":2}}]"#), "completed: a field appears twice"),
        (format!(r#"{RECORD},"completed":{{{fields}"a":1}}"#), "completed: a field appears twice"),
        (format!(r#"{RECORD},"completed":true,"result":{{{fields}"a":0}}"#), r#""completed" would store true"#),
        (format!("{fields}{RECORD}"), r#"unknown field "a""#),
        (format!(r#"{RECORD},"{}":1"#, fill("\u{7f}", 5 * MIB)), r#"unknown field "\u{7f}"#),
        (format!(r#"{RECORD},"http":{{"status":200,"headers":[{}""]}}"#, fill(r#""","#, 5 * MIB)), "a response can"),
        (format!(r#"{RECORD},"completed":1,"key":[{items}0]"#), r#""key" exceeds 64 KiB"#),
        (format!(r#""id":"pay{}""#, fill(":", 5 * MIB)), r#""id" exceeds 64 KiB"#),
    ] {
        let printed = reject(&shell, &format!("{{{fields}}}"));
        assert!(printed.starts_with(&format!("line 1: {expected}")) && printed.len() < 2000, "{printed:.300}");
    }
}

#[test]
fn unclosed_entries_are_not_parsed_again_for_each_line() {
    const LINES: usize = 50_000;
    let (_port, shell) = offline();
    for line in ["{\"completed\":\n", "{\"completed\":[\n"] {
        let printed = reject(&shell, &line.repeat(LINES));
        assert!(printed.ends_with(&format!("because {LINES} entries are invalid\n")), "{printed:.300}");
    }
}

#[test]
fn valid_entries_after_a_syntax_error_are_not_reported() {
    let (_port, shell) = offline();
    let good = format!(r#"{{{RECORD},"completed":1}}"#);
    let printed = reject(&shell, &format!("{{\"id\":\n{good} {good}\n{{\n{}\n[\n{good},\n{good}]\n", &good[1..]));
    assert!(printed.starts_with("line 1: ") && printed.ends_with("because 1 entry is invalid\n"), "{printed}");
}
