//! Runs one of the manual's short recipes, and sends it a duplicate.
//!
//! ```text
//! cargo run --example recipes --features axum,redis-streams batch
//! ```
//!
//! Each recipe's file holds exactly the code that you copy. Its namesake in `stubs/` includes that file, and supplies the
//! calls marked `// your code`. The recipes run in memory unless you set `REDIS_URL`, which `queued_webhook` requires.
//! On Redis, the results outlast the process, so a second run replays both calls.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example shows what happened")]
#![allow(clippy::unused_async, reason = "the stubs stand in for async code")]

mod stubs {
    pub(crate) mod background_job;
    pub(crate) mod batch;
    pub(crate) mod encrypted;
    pub(crate) mod form;
    pub(crate) mod large_result;
    pub(crate) mod long_job;
    pub(crate) mod queued_webhook;
    pub(crate) mod replacing;
    pub(crate) mod tool_call;
    pub(crate) mod webhook;
    pub(crate) mod webhook_function;
}

use std::env;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use idem::{Engine, RedisStore};

type Call = fn() -> LocalBoxFuture<'static, anyhow::Result<String>>;

const RECIPES: &[(&str, Call)] = &[
    ("background_job", || stubs::background_job::call().boxed_local()),
    ("batch", || stubs::batch::call().boxed_local()),
    ("encrypted", || stubs::encrypted::call().boxed_local()),
    ("form", || stubs::form::call().boxed_local()),
    ("large_result", || stubs::large_result::call().boxed_local()),
    ("long_job", || stubs::long_job::call().boxed_local()),
    ("queued_webhook", || stubs::queued_webhook::call().boxed_local()),
    ("replacing", || stubs::replacing::call().boxed_local()),
    ("tool_call", || stubs::tool_call::call().boxed_local()),
    ("webhook", || stubs::webhook::call().boxed_local()),
    ("webhook_function", || stubs::webhook_function::call().boxed_local()),
];

// Some stubs keep their state in thread-local variables.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let wanted = env::args().nth(1).unwrap_or_default();
    let Some((_, call)) = RECIPES.iter().find(|(name, _)| *name == wanted) else {
        let names: Vec<_> = RECIPES.iter().map(|(name, _)| *name).collect();
        anyhow::bail!("name one of these recipes: {}", names.join(", "));
    };
    let engine = match env::var("REDIS_URL") {
        Ok(url) => Engine::new(RedisStore::from_url(&url)?),
        Err(_) => Engine::in_memory(),
    };
    idem::install(engine.clone())?;
    for label in ["first call", "duplicate"] {
        println!("{label}: {}", call().await?);
    }
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(())
}

/// The other services that your code would call. The tests replace this module, to delay, fail and count requests.
mod downstream {
    /// Prints the request of a stub, and returns the number of what it has created.
    pub(crate) async fn request(stub: &'static str, arguments: String) -> anyhow::Result<u64> {
        println!("  your code runs: {stub}({arguments})");
        Ok(42)
    }
}
