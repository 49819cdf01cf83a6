//! A background job.

include!("../../../../../examples/recipes/background_job.rs");

#[derive(Clone, serde::Serialize)]
struct Receipt {
    order: u32,
}

async fn deliver(_job: &Receipt) -> anyhow::Result<()> {
    tokio::time::sleep(Duration::from_millis(500)).await;
    Ok(())
}

async fn enqueue(job: Receipt) -> anyhow::Result<()> {
    send_receipt(&job).await
}

/// Runs a job every minute. One in twenty was enqueued twice, so two workers start it at once.
pub(super) async fn traffic(minute: u32) {
    let job = || perform(Receipt { order: minute });
    if minute.is_multiple_of(20) {
        tokio::try_join!(job(), job()).expect("both are done");
    } else {
        job().await.expect("it is done");
    }
}
