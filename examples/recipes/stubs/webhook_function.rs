include!("../webhook_function.rs");

use crate::downstream;

#[derive(serde::Deserialize)]
struct Event {
    id: String,
    #[serde(rename = "type")]
    kind: String,
}

async fn apply_event(event: Event) -> anyhow::Result<()> {
    downstream::request("apply_event", event.kind).await.map(drop)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let status = receive(Json(Event { id: "evt_1".to_owned(), kind: "invoice.paid".to_owned() })).await;
    anyhow::ensure!(status.is_success(), status);
    Ok(status.to_string())
}
