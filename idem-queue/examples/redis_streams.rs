//! Publishes a duplicate payment to a Redis stream and captures it once.
//!
//! ```text
//! cargo run -p idem-queue --features redis-streams --example redis_streams
//! ```
//!
//! Pass a `redis://` URL to use your own server. Otherwise the example starts a private one.

mod payments;

// An application imports these from `idem::queue`.
use idem_queue::{Publisher, RedisStreams, RedisStreamsPublisher};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut server = None;
    let url = match std::env::args().nth(1) {
        Some(url) => url,
        None => server.insert(test_support::RedisServer::start()?).url(),
    };
    let connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
    RedisStreamsPublisher::new(connection.clone()).publish("idem-example", &payments::samples()).await?;
    payments::consume(RedisStreams::new(connection, "idem-example", "billing").await?).await
}
