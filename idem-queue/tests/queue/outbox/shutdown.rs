//! A relay that is stopped with SIGTERM finishes its batch.

use futures_util::FutureExt;
use idem_queue::outbox::Relay;
use idem_queue::{Message, Publisher, QueueError, RedisStreamsPublisher};
use sqlx::PgPool;

use super::Outbox;
use crate::redis_streams::connect;
use crate::until;
use crate::worker::Worker;

/// Publishes, but reports it only after the future has completed.
struct Gated<P, F>(P, F);

impl<P: Publisher, F: Future<Output = ()> + Clone + Send + Sync> Publisher for Gated<P, F> {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        self.0.publish(destination, messages).await?;
        self.1.clone().await;
        Ok(())
    }
}

#[tokio::test]
async fn four_deploys_of_a_relay_publish_none_of_500_rows_twice() {
    if let Some([database, redis]) = Worker::arguments() {
        // The signal arrives at the worst moment: the broker has the batch, and its rows are still in the outbox.
        let shutdown = idem::shutdown_signal().unwrap().shared();
        let publisher = Gated(RedisStreamsPublisher::new(connect(&redis).await), shutdown.clone());
        return Relay::new(PgPool::connect(&database).await.unwrap(), publisher).run(shutdown).await.unwrap();
    }
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&vec![Message::new("order"); 500]).await;
    let published = async || outbox.broker.query::<i64>("XLEN q").await;
    for deploy in 1..=4 {
        let relay = Worker::spawn(&[&outbox.postgres.url(), &outbox.broker.server.url()]);
        until(async || published().await >= deploy * 100).await;
        relay.terminate();
        assert_eq!(outbox.rows().await, 500 - deploy * 100);
    }
    outbox.drain().await;
    assert_eq!(published().await, 500);
}
