//! Publishes a duplicate message to Kafka and mails one receipt for it.
//!
//! ```text
//! cargo run -p idem-queue --features rdkafka --example kafka
//! ```
//!
//! Pass bootstrap servers to use your own cluster, which needs the topics `idem-example` and `idem-example.dead`.
//! Otherwise the example starts a mock cluster.

mod receipts;

// An application imports these from `idem::queue`.
use idem_queue::{Kafka, KafkaPublisher, Publisher};
use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut cluster = None;
    let servers = match std::env::args().nth(1) {
        Some(servers) => servers,
        None => cluster.insert(MockCluster::new(1)?).bootstrap_servers(),
    };
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers);
    KafkaPublisher::connect(&config)?.publish("idem-example", &receipts::samples()).await?;
    receipts::consume(Kafka::new(config.set("group.id", "idem-example"), "idem-example")?).await
}
