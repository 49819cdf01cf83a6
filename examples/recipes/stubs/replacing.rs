include!("../replacing.rs");

use crate::downstream;

/// A request that fails stands for a lock that another instance holds.
async fn open_with_set_nx(request: &str, subject: &str) -> anyhow::Result<Option<u64>> {
    Ok(downstream::request("open_with_set_nx", format!("{request}, {subject}")).await.ok())
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let ticket = open_ticket("request-1", "Cannot log in").await?;
    Ok(format!("ticket {ticket}"))
}
