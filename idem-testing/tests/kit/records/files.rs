//! The file as users save, merge and share it, and the variable that extends it.

use std::process::Command;
use std::{env, fs};

use idem::testing::check_records;
use idem::{Engine, Error, idempotent};

use super::{ADDED, Repository, UNRECORDED};
use crate::bank::assert_fails;

#[idempotent(name = "pay", key = order)]
async fn pay(order: u32) -> Result<String, Error> {
    Ok("a \"receipt\"\r\nin € with two lines".into())
}

fn paying(orders: &[u32]) -> impl AsyncFnOnce(&Engine) {
    async move |_| {
        for &order in orders {
            pay(order).await.unwrap();
        }
    }
}

async fn recorded(orders: &[u32]) -> Repository {
    let repository = Repository::new();
    assert_fails(repository.check(true, paying(orders)).await, ADDED);
    repository
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_without_the_variable() {
    let repository = Repository::new();
    assert_fails(repository.check(false, paying(&[1])).await, "not recorded yet: a call of `pay`");
    assert_fails(repository.check(false, paying(&[1])).await, "`IDEM_ADD_RECORDS=1`");
    assert!(!repository.path.parent().unwrap().exists());
}

#[tokio::test(start_paused = true)]
async fn only_a_new_operation_beside_older_ones_may_be_a_moved_step() {
    let with_step = async |engine: &Engine| {
        pay(1).await.unwrap();
        engine.operation("invoice").key(&1).run(async |_| Ok::<_, Error>(())).await.unwrap();
    };
    let repository = recorded(&[1]).await;
    let results = [
        repository.check(false, with_step).await,
        repository.check(false, paying(&[1, 2])).await,
        Repository::new().check(false, with_step).await,
    ];
    let cautions = results.map(|result| result.unwrap_err().to_string().contains("would do the work again"));
    assert_eq!(cautions, [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn lines_are_sorted_whatever_the_order_of_the_calls() {
    let repository = recorded(&[3, 1, 1]).await;
    assert_fails(repository.check(true, paying(&[2, 3, 1])).await, ADDED);
    assert_eq!(repository.text(), recorded(&[1, 2, 3]).await.text());
    let text = repository.text();
    assert!(text.lines().count() == 4 && text.lines().skip(1).is_sorted(), "{text}");
    assert_eq!(fs::read_dir(repository.path.parent().unwrap()).unwrap().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_file_from_a_windows_editor_is_read_and_keeps_its_style() {
    let as_saved = |text: String| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let repository = recorded(&[1, 3]).await;
    let saved = as_saved(repository.text()) + "\r\n  \r\n";
    fs::write(&repository.path, &saved).unwrap();
    repository.check(true, paying(&[1, 3])).await.unwrap();
    assert_eq!(repository.text(), saved);

    assert_fails(repository.check(true, paying(&[1, 2, 3])).await, ADDED);
    assert_eq!(repository.text(), as_saved(recorded(&[1, 2, 3]).await.text()));
}

#[tokio::test(start_paused = true)]
async fn a_blank_file_is_new_and_a_merge_may_repeat_or_reorder_lines() {
    let repository = recorded(&[1]).await;
    fs::write(&repository.path, "\n").unwrap();
    assert_fails(repository.check(true, paying(&[2])).await, ADDED);
    fs::write(&repository.path, repository.text() + recorded(&[1, 2]).await.text().trim_end()).unwrap();
    repository.check(false, paying(&[1, 2])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_damaged_line_is_named_and_the_file_is_left_alone() {
    let repository = recorded(&[1]).await;
    let text = repository.text();
    let (header, line) = text.trim_end().split_once('\n').unwrap();
    let damaged = |line: &str| (format!("{header}\n\n{line}\n").into_bytes(), "records.jsonl:3: this line is damaged");
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, expected) in [
        damaged(&line[..line.len() - 1]),
        damaged(&line.replace("result", "reslut")),
        damaged(&line.replace("pay::1", "pay")),
        damaged(&line.replace(r#""fingerprint":""#, r#""fingerprint":"0"#)),
        damaged(&line.replace(r#""result":""#, r#""result":"["#)),
        damaged(&line.replace(r#""result":"#, r#""error":"1","result":"#)),
        (text.bytes().map(|byte| if byte.is_ascii() { byte } else { 0x80 }).collect(), ":2: this line is damaged"),
        (format!("{header}\n<<<<<<< HEAD\n{line}\n=======\n>>>>>>> main\n").into(), ":2: this is a merge conflict"),
        (line.into(), ":1: the file must be in UTF-8, and start with the line"),
        (utf16, ":1: the file must be in UTF-8"),
        (text.replacen('1', "2", 1).into(), ":1: this release cannot read version 2"),
    ] {
        fs::write(&repository.path, &bytes).unwrap();
        assert_fails(repository.check(true, paying(&[1, 2])).await, expected);
        assert_eq!(fs::read(&repository.path).unwrap(), bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_path_that_is_a_directory_is_reported() {
    let repository = Repository::new();
    fs::create_dir_all(&repository.path).unwrap();
    assert_fails(repository.check(true, paying(&[1])).await, "cannot read ");
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn a_symbolic_link_is_followed() {
    let (target, link) = (recorded(&[1]).await, recorded(&[1]).await);
    fs::remove_file(&link.path).unwrap();
    std::os::unix::fs::symlink(&target.path, &link.path).unwrap();
    assert_fails(link.check(true, paying(&[1, 2])).await, ADDED);
    target.check(false, paying(&[1, 2])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_tests_that_share_a_file_lose_no_line_and_are_told_not_to() {
    let repository = Repository::new();
    let (first, second) = tokio::join!(repository.check(true, paying(&[1])), repository.check(true, paying(&[2])));
    assert_fails(first, ADDED);
    assert_fails(second, ADDED);
    assert_eq!(repository.text(), recorded(&[1, 2]).await.text());
    for order in [1, 2] {
        assert_fails(repository.check(true, paying(&[order])).await, "No other test may use its file");
    }
}

/// Runs itself in other processes, so that no test changes the environment of this one.
#[tokio::test]
async fn the_variable_adds_lines_and_that_run_still_fails() {
    const FILE: &str = "KIT_RECORDS_FILE";
    if let Some(path) = env::var_os(FILE) {
        return check_records(path, |builder| builder, paying(&[1])).await.unwrap();
    }
    let repository = Repository::new();
    let run = |value: Option<&str>| {
        let mut test = Command::new(env::current_exe().unwrap());
        test.args(["--exact", "records::files::the_variable_adds_lines_and_that_run_still_fails", "--nocapture"]);
        // The path is relative, and has no directory.
        test.current_dir(repository.path.parent().unwrap()).env(FILE, "records.jsonl");
        test.env_remove("IDEM_ADD_RECORDS").envs(value.map(|value| ("IDEM_ADD_RECORDS", value)));
        let output = test.output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    fs::create_dir_all(repository.path.parent().unwrap()).unwrap();
    for value in [None, Some(""), Some("0")] {
        assert!(run(value).unwrap_err().contains(UNRECORDED) && !repository.path.exists());
    }
    assert!(run(Some("1")).unwrap_err().contains(ADDED));
    run(Some("1")).unwrap();
    run(None).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_line_that_two_runs_add_at_once_is_written_once() {
    let repository = Repository::new();
    let _ = tokio::join!(repository.check(true, paying(&[1])), repository.check(true, paying(&[1])));
    assert_eq!(repository.text(), recorded(&[1]).await.text());
}

#[tokio::test(start_paused = true)]
async fn an_argument_that_varies_between_runs_is_told_to_come_from_a_stub() {
    let shipping = |charge: &'static str| {
        async move |engine: &Engine| {
            let call = engine.operation("ship").key("order").fingerprint(&charge);
            call.run(async |_| Ok::<_, Error>(())).await.unwrap();
        }
    };
    let repository = Repository::new();
    repository.check(true, shipping("ch_1")).await.unwrap_err();
    assert_fails(repository.check(false, shipping("ch_2")).await, "use a stub that returns the same value");
}
