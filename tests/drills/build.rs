//! Extracts the listings from the manual and the examples, so that the drills run the code that users copy.

use std::path::Path;
use std::{env, fs};

/// The changes that let several replicas of the scheduled job share a test process.
const SIMULATED: [(&str, &str); 10] = [
    ("#[tokio::main]", ""),
    ("Engine::new(RedisStore::from_url(&std::env::var(\"REDIS_URL\")?)?)", "Engine::current()"),
    ("idem::install(engine.clone())?;", ""),
    ("idem::shutdown_signal()?", "fleet::sigterm()"),
    ("static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);", ""),
    ("STOP.cancelled()", "STOP.cancelled_owned()"),
    ("STOP.", "fleet::stop_token()."),
    ("Utc::now()", "wall_clock()"),
    ("\"0 30 2 * * *\".parse()?", "cron::Schedule"),
    ("Utc, report)", "Utc, observed)"),
];
const JOB_BODY: &str = "limited(send_report(tick)).await";

fn main() {
    let recipes = read("docs/recipes.md");
    let batch = listing(&recipes, "fn run_batch");
    write("batch", batch);
    write("form", listing(&recipes, "fn place_order"));
    write("webhook", listing(&recipes, "fn webhooks"));
    write("tool_call", listing(&recipes, "fn call_tool"));
    write("long_job", listing(&read("docs/long-jobs.md"), "fn export"));
    write("queued_webhook", between(&read("docs/queued-webhooks.md"), "async fn receive", "async fn trim"));
    write("webhook_example", between(&read("examples/webhook/main.rs"), "#[derive(Debug, thiserror", "#[tokio::main]"));
    write("nightly_job", between(&read("examples/nightly_job/main.rs"), "#[idempotent(", "/// Simulates"));

    let page = read("docs/scheduled-jobs.md");
    let job = listing(&page, "fn follow");
    let slow = replace(job, &[("Duration::from_secs(600)", "Duration::from_secs(7200)")]);
    let slow_items = replace(batch, &[("from_secs(60)", "from_secs(300)")]);
    let around_batch = replace(job, &[(JOB_BODY, listing(&page, "run_batch("))]) + &slow_items;
    let exclusive_body = between(&page, "exclusively(\"reports\"", "`");
    let exclusive = replace(job, &[(JOB_BODY, exclusive_body)]) + listing(&page, "fn exclusively");
    for (name, source) in [("alone", job), ("slow", &slow), ("around_batch", &around_batch), ("exclusive", &exclusive)]
    {
        write(name, &replace(source, &SIMULATED));
    }
}

fn read(path: &str) -> String {
    let path = format!("../../{path}");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).expect(&path).replace("\r\n", "\n")
}

/// Returns the first listing of `page` that contains `text`.
fn listing<'a>(page: &'a str, text: &str) -> &'a str {
    let mut listings = page.split("```rust,ignore\n").skip(1).filter_map(|rest| rest.split("```").next());
    listings.find(|listing| listing.contains(text)).expect(text)
}

/// Returns the part of `source` from `start` up to the next `end`.
fn between<'a>(source: &'a str, start: &str, end: &str) -> &'a str {
    let rest = &source[source.find(start).expect(start)..];
    &rest[..rest.find(end).expect(end)]
}

fn replace(source: &str, replacements: &[(&str, &str)]) -> String {
    let mut source = source.to_owned();
    for (old, new) in replacements {
        assert!(source.contains(old), "the listing must contain `{old}`");
        source = source.replace(old, new);
    }
    source
}

fn write(name: &str, source: &str) {
    // The errors that the listings print would bury the report of a failed drill.
    let quiet = source.replace("eprintln!", "_ = format!");
    let directory = env::var("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join(format!("{name}.rs")), quiet).expect("the directory is writable");
}
