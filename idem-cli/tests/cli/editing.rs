//! `resolve --from` with a file that an operator has edited.

use crate::support::{Shell, leave_unknown, offline, redis};

const RECORD: &str = r#""id":"pay::a","status":"unknown","fence":1"#;

/// Checks that `content` has exactly one invalid line, both as a file and as standard input.
#[track_caller]
fn assert_rejected(shell: &Shell, content: &str, expected: &str) {
    shell.write("file", content);
    for source in ["file", "- <file"] {
        assert_eq!(
            shell.exits(2, &format!("idem resolve --yes --timeout 1s --from {source}")),
            format!("{expected}\nerror: nothing was written, because 1 entry is invalid\n"),
            "{content}"
        );
    }
}

#[test]
fn a_syntax_error_is_reported_with_its_line_column_and_reason() {
    let (_port, shell) = offline();
    let good = format!(r#"{{{RECORD},"completed":1}}"#);
    for (slip, column, reason) in [
        (r#""completed": 1,"#, 15, "trailing comma"),
        (r#""completed": [1, ]"#, 16, "trailing comma"),
        (r#""completed": {"Zoë": "secret" "b": 2}"#, 31, "expected `,` or `}`"),
        (r#""completed": “secret”"#, 14, "expected value"),
        (r#""completed": True"#, 14, "expected value"),
        (r#""completed": "C:\secret""#, 18, "invalid escape"),
        (r#""completed": "secret"#, 21, "missing closing quote"),
        (r#""completed" 1"#, 13, "expected `:`"),
        ("completed: 1", 1, "key must be a string"),
    ] {
        let entry = format!("{{{RECORD},\n{slip}\n}}");
        for content in [format!("[\n{good},\n{entry},\n{good}\n]\n"), format!("\n{good}\n{entry}\n{good}\n")] {
            let expected = format!("line 4: invalid JSON at column {column}: {reason}");
            assert_rejected(&shell, &content, &expected);
            assert_rejected(&shell, &content.replace('\n', "\r\n"), &expected);
        }
    }
    let unclosed = &good[..good.len() - 1];
    let end = good.len() + 1;
    for (content, line, column, reason) in [
        (format!("{good}\n{unclosed}\n\n{good}"), 2, end - 1, "unexpected end while parsing an object"),
        (format!("{good},\n{good}"), 1, end, "comma outside an object or array"),
        (format!(r#"{good} "secret": 1"#), 1, end + 1, "expected an object as `idem ls --json` prints it"),
        (format!("[\n{good}\n{good}\n]"), 3, 1, "expected `,` or `]`"),
        (format!("[\n{good},\n]"), 2, end, "trailing comma"),
        (format!("[\n{good}\n"), 2, end, "unexpected end while parsing a list"),
    ] {
        assert_rejected(&shell, &content, &format!("line {line}: invalid JSON at column {column}: {reason}"));
    }
}

#[test]
fn an_invalid_entry_is_reported_with_a_line_of_the_file() {
    let (_port, shell) = offline();
    let content = format!("[\n  {{{RECORD},\"completed\":1}},\n  {{\n{RECORD},\n\"completed\":1e999}}\n]");
    assert_rejected(&shell, &content, "line 3: completed: number out of range");
    shell.write("file", b"[\n\"Zo\xeb\"]");
    shell.prints(2, "idem resolve --from file --yes", "encoding on line 2");
}

#[test]
fn an_entry_that_contradicts_itself_is_rejected() {
    let (_port, shell) = offline();
    let other = |name| {
        format!(r#""{name}" contradicts "id", which selects the record; correct one of them, or remove "{name}""#)
    };
    let twice = |what| format!("{what} appears twice with different values");
    for (fields, expected) in [
        (r#""key":["b"],"completed":1"#, other("key")),
        (r#""key":7,"run_again":true"#, other("key")),
        (r#""scope":["acme"],"completed":1"#, other("scope")),
        (r#""operation":"refund","completed":1"#, other("operation")),
        (r#""completed":[{"secret":1,"secret":2}]"#, twice("completed: a field")),
        (r#""http":{"status":200,"body":{"a":{"b":1,"b":2}}}"#, twice("http: a field")),
        (r#""http":{"status":201,"headers":["location: /1","Location: /2"]}"#, twice("--header: location")),
        (
            r#""completed":true,"result":{"receipt":"secret"}"#,
            r#""completed" would store true instead of "result"; write "completed": VALUE, and remove "result""#.into(),
        ),
    ] {
        for content in [format!("\n{{{RECORD},{fields}}}"), format!("[\n{{\n{RECORD},\n{fields}}}]")] {
            assert_rejected(&shell, &content, &format!("line 2: {expected}"));
        }
    }
    shell.prints(2, r#"idem resolve pay::a --fence 1 --yes --completed '{"a":1,"a":2}'"#, &twice("a field"));
}

#[tokio::test]
async fn fields_that_agree_are_accepted_in_any_form() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", 7).await;
    let fence = &shell.show("pay::7")["fence"];
    for fields in [
        r#""key":7,"scope":"","completed":{"a":1,"a":1}"#,
        r#""key":"7","scope":null,"completed":true,"result":{"format":"json","value":false}"#,
        r#""key":[7],"run_again":true,"result":"not charged""#,
    ] {
        shell.write("file", format!(r#"{{"id":"pay::7","status":"unknown","fence":{fence},{fields}}}"#));
        shell.prints(0, "idem resolve --from file --dry-run", ": 1 ready.");
    }
    leave_unknown(&engine, "shop::ship", ("a:b c", "", "%41")).await;
    leave_unknown(&engine, "pay", "long".repeat(60)).await;
    shell.prints(0, "idem ls --json | idem resolve --from - --run-again --dry-run", ": 3 ready.");
}

#[tokio::test]
async fn a_dry_run_and_a_prompt_show_the_result_but_a_write_does_not() {
    let (_server, engine, shell) = redis();
    leave_unknown(&engine, "pay", "a").await;
    let fence = &shell.show("pay::a")["fence"];
    let write = |outcome: &str| {
        shell.write("file", format!(r#"{{"id":"pay::a","status":"unknown","fence":{fence},{outcome}}}"#));
    };
    let long = format!(r#""completed":"{}""#, "é".repeat(300));
    for (outcome, shown) in [
        (r#""completed": false"#, "false"),
        ("\"failed\": {\n    \"a\": \"b\\\" c\\\\\" \n}", r#"{"a":"b\" c\\"}"#),
        ("\"completed\": \"\u{9b}2J\u{202e}\"", r#""\u009b2J\u202e""#),
        (&long, &format!("\"{}… (shortened)", "é".repeat(199))),
        (r#""http":{"status":204}"#, "HTTP 204 []"),
        (
            r#""http":{"status":201,"headers":["content-type: text/plain"],"body":"a\n\u001b"}"#,
            r"HTTP 201 [content-type: text/plain] a\u{a}\u{1b}",
        ),
    ] {
        write(outcome);
        shell.prints(0, "idem resolve --from file --dry-run", &format!(" bytes). Result: {shown}\n"));
    }
    let value = u128::MAX.to_string();
    write(&format!(r#""completed":{value}"#));
    let result = format!(r#""result":{{"format":"json","value":{value}}}"#);
    shell.prints(0, "idem resolve --from file --dry-run --json", &result);
    let single = format!("idem resolve pay::a --fence {fence} --completed {value}");
    shell.prints(6, &single, &format!("Result     {value}\n"));
    for command in [&single, "idem resolve --from file", "idem resolve --from file --json"] {
        assert!(!shell.exits(0, &format!("{command} --yes")).contains(&value), "{command}");
    }
}
