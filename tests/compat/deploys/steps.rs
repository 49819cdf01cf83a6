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

/// Lets `ARGV[1]` seconds pass for every record.
const AGE: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do
    redis.call('PEXPIRE', key, redis.call('PTTL', key) - ARGV[1] * 1000)
end";
const LIST_TTL: &str = "return redis.call('TTL', redis.call('KEYS', '*idem.steps*')[1])";

#[test]
fn a_short_list_outlasts_retries_of_both_releases_that_fail_before_the_step() {
    let (old, new) = (previous::worker(), Path::new(env!("CARGO_BIN_EXE_compat-worker")));
    for minutes in [10, 60, 360] {
        let redis = RedisServer::start().unwrap();
        let attempt = |program: &Path, warehouse: &str| {
            let mut command = Command::new(program);
            command.args([&redis.url(), "a", warehouse]).env("RETENTION_MINUTES", minutes.to_string());
            String::from_utf8(command.output().unwrap().stdout).unwrap().trim().to_owned()
        };
        let minutes_left = || redis.command(&["EVAL", LIST_TTL, "0"]).unwrap().int().unwrap() / 60;

        assert_eq!(attempt(new, "down"), "charged a, failed");
        assert!((minutes * 30..=minutes * 31).contains(&minutes_left()));
        // Each retry comes after three quarters of the retention.
        for program in [old, new].repeat(20) {
            redis.accepts(&["EVAL", AGE, "0", &(minutes * 45).to_string()]).unwrap();
            assert_eq!(attempt(program, "closed"), "failed");
        }
        assert!(minutes_left() <= minutes);

        assert_eq!([attempt(old, "up"), attempt(new, "up")], ["unknown_outcome"; 2]);
    }
}
