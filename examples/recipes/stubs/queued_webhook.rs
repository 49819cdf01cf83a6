include!("../queued_webhook.rs");

use anyhow::Context as _;
use idem::queue::{Consumer, RedisStreams, json};
use tokio_util::sync::CancellationToken;

use crate::downstream;

#[derive(serde::Deserialize)]
struct Event {
    id: String,
}

async fn apply_event(event: Event) -> anyhow::Result<()> {
    downstream::request("apply_event", event.id).await.map(drop)
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let client = Client::open(std::env::var("REDIS_URL").context("this recipe needs REDIS_URL")?)?;
    let events = open_events(client.clone()).await?;
    let tasks = TaskTracker::new();
    let status = receive(State((events, tasks.clone())), Bytes::from(r#"{"id": "evt_1"}"#)).await;
    tasks.close();
    tasks.wait().await;
    anyhow::ensure!(status.is_success(), status);

    // This consumer stops after one event. The example `redis_consumer` has one for a service.
    let connection = client.get_multiplexed_async_connection().await?;
    let source = RedisStreams::new(connection, STREAM, "billing").await?;
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let handler = json(move |event: Event| {
        stop.cancel();
        process(event)
    });
    Box::pin(Consumer::new(source).run(handler, stopped)).await?;
    trim(&client).await?;
    Ok(status.to_string())
}
