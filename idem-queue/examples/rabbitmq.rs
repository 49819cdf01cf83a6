//! Publishes a duplicate message to RabbitMQ and mails one receipt for it.
//!
//! ```text
//! cargo run -p idem-queue --features lapin --example rabbitmq
//! ```
//!
//! Pass an `amqp://` URL to use your own broker. Otherwise the example starts the one in `IDEM_RABBITMQ`.

mod receipts;

// An application imports these from `idem::queue`.
use idem_queue::{Publisher, RabbitMq, RabbitMqPublisher};
use lapin::{Connection, ConnectionProperties};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut server = None;
    let url = match std::env::args().nth(1) {
        Some(url) => url,
        None => server.insert(test_support::RabbitMqServer::start()?).url(),
    };
    let connect = move || {
        let url = url.clone();
        async move { Connection::connect(&url, ConnectionProperties::default()).await }
    };
    let source = RabbitMq::connect(connect.clone(), "idem-example").await?.unsubscribe_on_shutdown(true);
    RabbitMqPublisher::connect(connect, "").await?.publish("idem-example", &receipts::samples()).await?;
    receipts::consume(source).await
}
