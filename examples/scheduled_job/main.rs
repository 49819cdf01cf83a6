//! A cron job that runs once on any number of replicas. Start it in several terminals, and stop it with Ctrl-C:
//!
//! ```text
//! REDIS_URL=redis://127.0.0.1:6379 cargo run --example scheduled_job --features chrono
//! ```
//!
//! `job.rs` is the program to copy, and `variants/` has the additions that `README.md` describes. The job runs at 02:30
//! UTC. To watch it now, change its schedule to `"0 * * * * *"`. It then catches up on the last 70 minutes, and runs
//! once a minute. It prints nothing until a tick is due, even if Redis is unreachable.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "an example shows what happened")]

include!("job.rs");

/// Stands in for your code.
async fn send_report(tick: NaiveDateTime) -> Result<()> {
    sleep(Duration::from_secs(1)).await;
    println!("sent the report of {tick}");
    Ok(())
}
