// A background job. See docs/jobs.md.
// Run it with `cargo run --example recipes --features axum,redis-streams background_job`.

use std::time::Duration;

#[idem::idempotent(name = "mail.receipt", key = job.order, detach)]
async fn send_receipt(job: &Receipt) -> anyhow::Result<()> {
    let limit = Duration::from_secs(15); // fit this to your longest job
    tokio::time::timeout(limit, deliver(job)).await? // your code
}

/// The runner calls this for each job.
async fn perform(job: Receipt) -> anyhow::Result<()> {
    let Err(error) = send_receipt(&job).await else { return Ok(()) };
    let cause = idem::Error::extract(error.as_ref());
    if !cause.is_some_and(|cause| cause.is_retryable() && !cause.may_have_run()) {
        return Err(error);
    }
    eprintln!("enqueuing the job again: {error:#}");
    tokio::time::sleep(Duration::from_secs(1)).await;
    enqueue(job).await // your code
}
