//! Publishes to RabbitMQ with confirms.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, Channel, Confirmation, Connection};
use tokio::sync::Semaphore;

use super::properties::{encode, short};
use crate::error::QueueError;
use crate::message::Message;
use crate::source::Publisher;

const MAX_CHANNELS: usize = 8;

/// Publishes persistent messages to one exchange, with the destination as the routing key.
///
/// A message that reaches no queue is an error.
pub struct RabbitMqPublisher {
    connection: Arc<Connection>,
    exchange: String,
    /// lapin attaches a returned message to whichever confirm arrives next. If two batches shared a channel, an
    /// unroutable message could therefore look delivered, so each batch borrows a channel exclusively.
    idle: Mutex<Vec<Channel>>,
    permits: Semaphore,
}

impl RabbitMqPublisher {
    /// Creates a publisher that opens up to eight channels. The exchange `""` routes by queue name.
    pub fn new(connection: impl Into<Arc<Connection>>, exchange: &str) -> Self {
        Self {
            connection: connection.into(),
            exchange: exchange.to_owned(),
            idle: Mutex::default(),
            permits: Semaphore::new(MAX_CHANNELS),
        }
    }

    pub(super) async fn send(&self, routing_key: &str, batch: Vec<(&[u8], BasicProperties)>) -> Result<(), QueueError> {
        let (exchange, key) = (short(&self.exchange)?, short(routing_key)?);
        let _permit = self.permits.acquire().await.map_err(QueueError::client)?;
        let channel = self.channel().await.map_err(QueueError::client)?;
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let mut confirms = Vec::with_capacity(batch.len());
        for (payload, properties) in batch {
            let sent = channel.basic_publish(exchange.clone(), key.clone(), options, payload, properties).await;
            confirms.push(sent.map_err(QueueError::client)?);
        }
        let mut problem = None;
        for confirm in confirms {
            match confirm.await.map_err(QueueError::client)? {
                Confirmation::Ack(None) => {}
                Confirmation::Ack(Some(_)) => problem = Some("has no queue"),
                _ => problem = Some("rejected a message"),
            }
        }
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(channel);
        problem.map_or(Ok(()), |problem| Err(QueueError::client(format!("RabbitMQ {problem} for {routing_key:?}"))))
    }

    async fn channel(&self) -> lapin::Result<Channel> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        if let Some(channel) = idle.filter(|channel| channel.status().connected()) {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(channel)
    }
}

impl Publisher for RabbitMqPublisher {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        let mut batch = Vec::with_capacity(messages.len());
        for message in messages {
            batch.push((&message.payload[..], encode(message)?));
        }
        self.send(destination, batch).await
    }

    fn is_closed(&self) -> bool {
        self.connection.status().closed() || self.connection.status().errored()
    }
}

impl fmt::Debug for RabbitMqPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitMqPublisher").field("exchange", &self.exchange).finish_non_exhaustive()
    }
}
