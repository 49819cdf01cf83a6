//! The RabbitMQ adapter.

mod properties;
pub(crate) mod publisher;
mod queues;

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use futures_util::{StreamExt, TryStreamExt};
use lapin::options::{BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicGetOptions, BasicQosOptions};
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::types::FieldTable;
use lapin::{Channel, Connection};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::timeout;

use crate::disposition::Reason;
use crate::error::{QueueError, require};
use crate::source::{Delivery, Source};
use properties::HISTORY_HEADER;
use publisher::RabbitMqPublisher;
use queues::DELAY_TIERS;

const RECEIVE_TIMEOUT: Duration = Duration::from_millis(100);

/// Consumes a RabbitMQ queue.
///
/// A retry is published to a delay queue, `<queue>.retry.<milliseconds>`, which returns it to the work queue. Dead
/// letters go to `<queue>.dead`. The original is acknowledged only after the broker has confirmed the copy.
pub struct RabbitMq {
    connection: Arc<Connection>,
    queue: String,
    dead_queue: String,
    publisher: RabbitMqPublisher,
    declared_tiers: [OnceCell<()>; DELAY_TIERS.len()],
    subscription: Option<(Channel, Mutex<lapin::Consumer>)>,
}

/// An AMQP delivery without its payload.
pub struct Receipt(lapin::message::Delivery);

impl RabbitMq {
    /// Declares `queue` and its dead-letter queue as quorum queues, unless they exist.
    ///
    /// If you declare a quorum queue yourself, give it a dead-letter exchange. Without one, RabbitMQ 4 deletes a
    /// message after its consumers have crashed 21 times.
    pub async fn new(connection: impl Into<Arc<Connection>>, queue: &str) -> Result<Self, QueueError> {
        require((1..=240).contains(&queue.len()), "the queue name must be 1 to 240 bytes long")?;
        let (connection, dead_queue) = (connection.into(), format!("{queue}.dead"));
        queues::ensure(&connection, &dead_queue, None).await.map_err(QueueError::client)?;
        queues::ensure(&connection, queue, Some(&dead_queue)).await.map_err(QueueError::client)?;
        Ok(Self {
            publisher: RabbitMqPublisher::new(Arc::clone(&connection), ""),
            connection,
            queue: queue.to_owned(),
            dead_queue,
            declared_tiers: Default::default(),
            subscription: None,
        })
    }

    /// Moves up to `limit` of the current dead letters back to the queue, and returns how many it moved.
    ///
    /// Cancellation can duplicate a message but cannot lose one.
    pub async fn redrive(&self, limit: usize) -> Result<usize, QueueError> {
        let channel = self.connection.create_channel().await.map_err(QueueError::client)?;
        let count = limit.min(queues::ready_count(&channel, &self.dead_queue).await.map_err(QueueError::client)?);
        let mut moved = 0;
        while moved < count {
            let next = channel.basic_get(self.dead_queue.as_str().into(), BasicGetOptions::default()).await;
            let Some(next) = next.map_err(QueueError::client)? else { break };
            let delivery = convert(next.delivery);
            let properties = properties::copy(&delivery.receipt.0, &[]);
            self.publisher.send(&self.queue, vec![(&delivery.message.payload, properties)]).await?;
            self.ack(&delivery).await?;
            moved += 1;
        }
        channel.close(REPLY_SUCCESS, "OK".into()).await.map_err(QueueError::client)?;
        Ok(moved)
    }
}

fn convert(mut delivery: lapin::message::Delivery) -> Delivery<Receipt> {
    let payload = mem::take(&mut delivery.data);
    let (message, history) = properties::decode(&delivery, payload);
    Delivery::new(message, history, Receipt(delivery))
}

impl Source for RabbitMq {
    type Receipt = Receipt;

    fn name(&self) -> &str {
        &self.queue
    }

    async fn start(&mut self, concurrency: u16) -> Result<(), QueueError> {
        let channel = self.connection.create_channel().await.map_err(QueueError::client)?;
        channel.basic_qos(concurrency, BasicQosOptions::default()).await.map_err(QueueError::client)?;
        let (queue, options) = (self.queue.as_str().into(), BasicConsumeOptions::default());
        let consumer = channel.basic_consume(queue, "".into(), options, FieldTable::default()).await;
        self.subscription = Some((channel, Mutex::new(consumer.map_err(QueueError::client)?)));
        Ok(())
    }

    async fn receive(&self, _max: usize) -> Result<Vec<Delivery<Receipt>>, QueueError> {
        let (_, consumer) = self.subscription.as_ref().ok_or(QueueError::Config("call `start` before `receive`"))?;
        match timeout(RECEIVE_TIMEOUT, consumer.lock().await.next()).await {
            Ok(Some(delivery)) => Ok(vec![convert(delivery.map_err(QueueError::client)?)]),
            Ok(None) => Err(QueueError::client("RabbitMQ cancelled the subscription")),
            Err(_) => Ok(Vec::new()),
        }
    }

    async fn ack(&self, delivery: &Delivery<Receipt>) -> Result<(), QueueError> {
        // `Ok(false)` means that the channel was lost, in which case the broker redelivers the message.
        delivery.receipt.0.ack(BasicAckOptions::default()).await.map(drop).map_err(QueueError::client)
    }

    async fn retry(&self, delivery: &Delivery<Receipt>, delay: Duration) -> Result<(), QueueError> {
        let millis = delay.as_millis().max(1);
        let tier = DELAY_TIERS.iter().position(|&max| millis <= u128::from(max));
        let tier = tier.ok_or(QueueError::Config("a retry delay must not exceed one hour"))?;
        let delay_queue = format!("{}.retry.{}", self.queue, DELAY_TIERS[tier]);
        let declare = || Box::pin(queues::ensure(&self.connection, &delay_queue, Some(&self.queue)));
        self.declared_tiers[tier].get_or_try_init(declare).await.map_err(QueueError::client)?;
        let properties = properties::copy(&delivery.receipt.0, &[(HISTORY_HEADER, delivery.history.to_string())]);
        let properties = properties.with_expiration(millis.to_string().into());
        self.publisher.send(&delay_queue, vec![(&delivery.message.payload, properties)]).await?;
        self.ack(delivery).await
    }

    async fn dead_letter(&self, delivery: &Delivery<Receipt>, reason: &Reason) -> Result<(), QueueError> {
        let properties = properties::copy(&delivery.receipt.0, &reason.headers());
        self.publisher.send(&self.dead_queue, vec![(&delivery.message.payload, properties)]).await
    }

    async fn close(&mut self) -> Result<(), QueueError> {
        let Some((channel, consumer)) = self.subscription.take() else { return Ok(()) };
        let (source, consumer) = (&*self, consumer.into_inner());
        channel.basic_cancel(consumer.tag(), BasicCancelOptions::default()).await.map_err(QueueError::client)?;
        // Closing the channel would requeue the prefetched messages too, but would count against their delivery limit.
        let hand_back = |delivery| async move { source.retry(&convert(delivery), Duration::ZERO).await };
        consumer.map_err(QueueError::client).try_for_each_concurrent(None, hand_back).await?;
        channel.close(REPLY_SUCCESS, "OK".into()).await.map_err(QueueError::client)
    }
}

impl fmt::Debug for RabbitMq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitMq").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receipt").field("delivery_tag", &self.0.delivery_tag).finish_non_exhaustive()
    }
}
