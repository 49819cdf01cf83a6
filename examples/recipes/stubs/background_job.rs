include!("../background_job.rs");

use crate::downstream;

#[derive(Clone, serde::Serialize)]
struct Receipt {
    order: u64,
}

async fn deliver(job: &Receipt) -> anyhow::Result<()> {
    downstream::request("deliver", job.order.to_string()).await.map(drop)
}

async fn enqueue(job: Receipt) -> anyhow::Result<()> {
    downstream::request("enqueue", job.order.to_string()).await.map(drop)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    perform(Receipt { order: 7 }).await?;
    Ok("the runner removes this job from its queue".to_owned())
}
