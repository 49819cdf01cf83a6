//! Adapts the examples that the drills cannot include as they are: the scheduled job, and those whose files also define
//! a service that the drills replace.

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
    write("queued_webhook", between(&read("recipes/queued_webhook.rs"), "async fn receive", "async fn trim"));
    write("nightly_job", between(&read("nightly_job/main.rs"), "#[idempotent(", "/// Simulates"));

    let job = read("scheduled_job/job.rs");
    let slow = replace(&job, &[("Duration::from_mins(10)", "Duration::from_hours(2)")]);
    let slow_items = replace(&read("recipes/batch.rs"), &[("from_mins(1)", "from_mins(5)")]);
    let variant = |body, file| replace(&job, &[(JOB_BODY, body)]) + &read(&format!("scheduled_job/variants/{file}"));
    let around_batch = variant("send_invoices(tick).await", "batch.rs") + &slow_items;
    let exclusive = variant("exclusively(\"reports\", || send_report(tick)).await", "exclusive.rs");
    for (name, source) in [("alone", &job), ("slow", &slow), ("around_batch", &around_batch), ("exclusive", &exclusive)]
    {
        write(name, &replace(source, &SIMULATED));
    }
}

fn read(example: &str) -> String {
    let path = format!("../../examples/{example}");
    println!("cargo::rerun-if-changed={path}");
    fs::read_to_string(&path).expect(&path)
}

/// Returns the part of `source` from `start` up to the next `end`.
fn between<'a>(source: &'a str, start: &str, end: &str) -> &'a str {
    let rest = &source[source.find(start).expect(start)..];
    &rest[..rest.find(end).expect(end)]
}

fn replace(source: &str, replacements: &[(&str, &str)]) -> String {
    let mut source = source.to_owned();
    for (old, new) in replacements {
        assert!(source.contains(old), "the example must contain `{old}`");
        source = source.replace(old, new);
    }
    source
}

fn write(name: &str, source: &str) {
    let directory = env::var("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join(format!("{name}.rs")), source).expect("the directory is writable");
}
