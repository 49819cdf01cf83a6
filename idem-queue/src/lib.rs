//! Idempotent consumers for at-least-once brokers.
//!
//! A [`Consumer`] receives messages from a [`Source`] and passes them to a handler, which calls your `#[idempotent]`
//! function. [`Rules`] map the handler's result to a [`Disposition`]: acknowledge, retry later or dead-letter. The
//! consumer itself does not deduplicate; the function does.
//!
//! | Feature | Provides |
//! |---|---|
//! | `lapin` | `RabbitMq` and `RabbitMqPublisher` |
//! | `rdkafka` | `Kafka` and `KafkaPublisher` |
//! | `redis-streams` | `RedisStreams`, `RedisStreamsPublisher` and `redis_connector` |
//! | `outbox` | The `outbox` module, which publishes messages that were enqueued in a Postgres transaction |
//!
//! The manual's page on queues has a complete consumer. The documentation of each adapter covers its broker's setup,
//! limits and failure modes. For another broker, implement [`Source`]. If something else owns the loop, as on AWS
//! Lambda, call [`Rules::decide`].
#![cfg_attr(docsrs, feature(doc_cfg))]

mod ages;
mod backoff;
mod consumer;
mod disposition;
mod error;
mod failure;
#[cfg_attr(not(any(feature = "lapin", feature = "rdkafka", feature = "redis-streams")), expect(dead_code))]
mod first_failure;
mod handler;
mod history;
#[cfg(feature = "rdkafka")]
mod kafka;
mod message;
#[cfg(feature = "outbox")]
pub mod outbox;
#[cfg(feature = "lapin")]
mod rabbitmq;
#[cfg(feature = "redis-streams")]
mod redis_streams;
#[cfg_attr(not(any(feature = "lapin", feature = "rdkafka", feature = "redis-streams")), expect(dead_code))]
mod redrive;
mod rules;
mod source;

pub use consumer::Consumer;
pub use disposition::{Disposition, Reason};
pub use error::QueueError;
pub use failure::Failure;
pub use handler::{Handler, HandlerError, Json, json};
pub use history::History;
#[cfg(feature = "rdkafka")]
pub use kafka::{Kafka, publisher::KafkaPublisher};
pub use message::Message;
#[cfg(feature = "lapin")]
pub use rabbitmq::{RabbitMq, publisher::RabbitMqPublisher};
#[cfg(feature = "redis-streams")]
pub use redis_streams::{RedisStreams, connect::redis_connector, publisher::RedisStreamsPublisher};
pub use redrive::{Redrive, RedriveReport};
pub use rules::Rules;
pub use source::{Delivery, Publisher, Source};
