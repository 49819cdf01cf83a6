//! Tests `examples/recipes`. A recipe's module has the tests of its behavior, its drills and its day of traffic.
//!
//! To add a recipe, follow the three files of `form`:
//!
//! 1. In `examples/recipes/`, write `NAME.rs`, and `stubs/NAME.rs`, which includes it and defines `call`. Add the name
//!    to both lists in `examples/recipes/main.rs`. Quote the whole recipe as `rust,ignore` in `docs/recipes.md`,
//!    `jobs.md` or `webhooks.md`.
//! 2. In this directory, write `NAME.rs`, and declare it below. `support::downstream` delays, fails and counts the
//!    requests of its stubs. Its drills start from `support::drills::SERVICE`, unless it must not repeat, as in
//!    `at_most_once.rs`. Its traffic needs some duplicates, or it fires `IdemDuplicatesZero`.
//!
//! Then run these commands. The last one needs `promtool`, and optimizes the slow drills.
//!
//! ```text
//! cargo run --example recipes --features axum,redis-streams NAME
//! cargo test -p example-tests --test recipes
//! cargo test --test api documents::
//! cargo test -p example-tests --test recipes --release NAME:: -- --ignored
//! ```
#![allow(clippy::unused_async, reason = "the stubs stand in for async code")]

/// Discards the errors that the recipes print, which would bury the report of a failed drill.
macro_rules! eprintln {
    ($($message:tt)*) => {
        _ = format!($($message)*)
    };
}

/// Includes a recipe with the example's stubs, so that the module can use their private items.
macro_rules! recipe {
    ($name:ident) => {
        include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/recipes/stubs/", stringify!($name), ".rs"));

        // The example uses `call`, so it is not dead code.
        const _: () = _ = call;
    };
}

mod at_most_once;
mod background_job;
mod batch;
mod encrypted;
mod form;
mod large_result;
#[path = "../../api/log.rs"]
mod log;
mod long_job;
mod queued_webhook;
mod replacing;
mod senders;
mod tool_call;
mod webhook;
mod webhook_function;

use std::fs;

use support::downstream;
use support::program::{command, printed};
use test_support::RedisServer;

/// Returns the name of each recipe in the example.
fn recipes() -> impl Iterator<Item = String> {
    let stubs = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/recipes/stubs"));
    stubs
        .expect("a directory")
        .filter_map(|file| Some(file.ok()?.file_name().to_str()?.strip_suffix(".rs")?.to_owned()))
}

#[test]
fn each_recipe_has_a_module_of_tests() {
    let untested: Vec<_> =
        recipes().filter(|name| !include_str!("main.rs").contains(&format!("\nmod {name};"))).collect();
    assert_eq!(untested, [""; 0]);
}

#[test]
fn each_short_recipe_replays_its_duplicate_without_a_side_effect() {
    let server = RedisServer::start().unwrap();
    for recipe in recipes() {
        let text = printed(command("recipes").arg(&recipe).env("REDIS_URL", server.url())).join("\n");
        let (side_effects, outcomes) = text.split_once("first call: ").unwrap();
        let (first, duplicate) = outcomes.split_once("\nduplicate: ").unwrap();
        assert_ne!(side_effects, "", "{recipe}");
        assert_eq!(first, duplicate, "{recipe}");
    }
}
