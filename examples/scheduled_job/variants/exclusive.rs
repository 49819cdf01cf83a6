// To prevent overlaps, add this to `job.rs`, and make the body of `report`
// `exclusively("reports", || send_report(tick)).await`.

async fn exclusively<F>(resource: &str, work: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    // The job's name and its tick.
    let run = idem::Attempt::current().identity().text().to_owned();
    // A call that arrives just as another run ends receives that run's result.
    while run_alone(resource, &run, work()).await? != run {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[idempotent(
    name = "reports.resource",
    key = resource,
    skip_all,
    retention = "1ms",
    policy = WAITS
        // Every run reuses this key, so a failure must not block it.
        .on_crash(idem::OnCrash::Rerun)
        .cancel_on(idem::Loss::Expired)
        // The result expires before a durability level could confirm it.
        .result_durability(idem::Durability::Acknowledged),
)]
async fn run_alone(
    resource: &str,
    run: &str,
    work: impl Future<Output = Result<()>>,
) -> Result<String> {
    limited(work).await?;
    Ok(run.to_owned())
}
