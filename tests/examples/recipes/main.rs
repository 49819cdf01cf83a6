//! Tests `examples/recipes`. A recipe's module has the tests of its behavior, its drills and its day of traffic.
//!
//! To add a recipe, follow `form`, which is the shortest:
//!
//! 1. In `examples/recipes/`, write its file and its namesake in `stubs/`, and list the latter in `main.rs`. Quote the
//!    whole recipe on its page of the manual.
//! 2. Write its module here. A recipe with a side effect needs drills.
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

#[test]
fn each_short_recipe_replays_its_duplicate_without_a_side_effect() {
    let server = RedisServer::start().unwrap();
    for stubs in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/recipes/stubs")).unwrap() {
        let path = stubs.unwrap().path();
        let recipe = path.file_stem().unwrap().to_str().unwrap();
        let text = printed(command("recipes").arg(recipe).env("REDIS_URL", server.url())).join("\n");
        let (side_effects, outcomes) = text.split_once("first call: ").unwrap();
        let (first, duplicate) = outcomes.split_once("\nduplicate: ").unwrap();
        assert_ne!(side_effects, "", "{recipe}");
        assert_eq!(first, duplicate, "{recipe}");
    }
}
