//! Runs an example's program as a user would.
//!
//! The programs belong to the root package, so `cargo test -p example-tests` does not build them. `tests/README.md` has
//! the command that does.

use std::process::Command;

use test_support::RedisServer;

/// Returns a command that reaches no server unless the test names one.
#[track_caller]
pub fn command(example: &str) -> Command {
    let mut command = Command::new(test_support::target::example(example));
    command.env_remove("REDIS_URL").env_remove("CHECKOUT_DATABASE_URL").env("IDEM_PREFIX", "shop-test");
    command
}

/// Returns the lines that `command` prints, which must succeed.
#[track_caller]
pub fn printed(command: &mut Command) -> Vec<String> {
    let output = command.output().expect("the example starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}\n{stdout}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    stdout.lines().map(str::to_owned).collect()
}

/// Asserts that `example` prints `fresh` in memory and on an empty Redis, and `known` in a second run on that Redis.
#[track_caller]
pub fn check(example: &str, fresh: &[&str], known: &[&str]) {
    let mut command = command(example);
    assert_eq!(printed(&mut command), fresh, "in memory");
    let server = RedisServer::start().expect("a Redis");
    command.env("REDIS_URL", server.url());
    assert_eq!(printed(&mut command), fresh, "on a Redis");
    assert_eq!(printed(&mut command), known, "once more on that Redis");
}
