//! A job with a step that must not repeat, beside the previous release.

use std::path::Path;
use std::process::Command;

use test_support::RedisServer;

use crate::previous;

#[test]
fn a_list_of_steps_outlasts_the_attempts_of_the_previous_release() {
    let redis = RedisServer::start().unwrap();
    let (old, new) = (previous::worker(), Path::new(env!("CARGO_BIN_EXE_compat-worker")));
    let attempt = |program: &Path, order: &str, warehouse: &str| {
        let output = Command::new(program).args([&redis.url(), order, warehouse]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let expire_step = |order: &str| redis.accepts(&["DEL", &format!("idem:{{steps.charge::{order}}}")]).unwrap();

    assert_eq!([attempt(new, "a", "down"), attempt(old, "a", "down")], ["charged a, failed", "failed"]);
    expire_step("a");
    assert_eq!([attempt(new, "a", "up"), attempt(old, "a", "up")], ["unknown_outcome"; 2]);

    // Either release finishes a job that the other has begun.
    assert_eq!([attempt(new, "b", "down"), attempt(old, "b", "up")], ["charged b, failed", "fulfilled"]);
    assert_eq!([attempt(old, "c", "down"), attempt(new, "c", "up")], ["charged c, failed", "fulfilled"]);
}
