include!("../batch.rs");

use crate::downstream;

async fn deliver(invoice: u64) -> anyhow::Result<()> {
    downstream::request("deliver", invoice.to_string()).await.map(drop)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    run_batch(vec![1, 2, 3], idem::shutdown_signal()?).await?;
    Ok("every invoice is sent".to_owned())
}
