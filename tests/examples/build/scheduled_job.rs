//! Builds the variants of the scheduled job for the drills. They change its constants and the body of `report`, as its
//! page describes.

use crate::{read, write};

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

pub(crate) fn write_variants() {
    let job = read("scheduled_job/job.rs");
    let slow = replace(&job, &[("Duration::from_mins(10)", "Duration::from_hours(2)")]);
    let slow_items = replace(&read("recipes/batch.rs"), &[("from_mins(1)", "from_mins(5)")]);
    let variant = |body, file| replace(&job, &[(JOB_BODY, body)]) + &read(&format!("scheduled_job/variants/{file}"));
    let around_batch = variant("send_invoices(tick).await", "batch.rs") + &slow_items;
    let exclusive = variant("exclusively(\"reports\", || send_report(tick)).await", "exclusive.rs");
    for (name, source) in [
        ("job", &job),
        ("job_of_90_minutes", &slow),
        ("job_around_a_batch", &around_batch),
        ("exclusive_job", &exclusive),
    ] {
        write(name, &replace(source, &SIMULATED));
    }
}

fn replace(source: &str, replacements: &[(&str, &str)]) -> String {
    let mut source = source.to_owned();
    for (old, new) in replacements {
        assert!(source.contains(old), "the example must contain `{old}`");
        source = source.replace(old, new);
    }
    source
}
