//! A transactional outbox for Postgres.
//!
//! [`enqueue`] inserts a message in the caller's transaction, so the message exists only if that transaction commits. A
//! [`Relay`] then publishes it at least once, always with the same id, which consumers use as the idempotency key.
//! Apply [`SCHEMA`] first. It requires Postgres 13 or later.
//!
//! # Ordering
//!
//! Messages with the same destination and [key](crate::Message::key) reach the broker in the order in which they were
//! enqueued. After a crash of the relay, a duplicate of an earlier message can still arrive later. Messages without a
//! key have no order.
//!
//! Concurrent transactions have no order either, because they can commit in a different order than they inserted. Lock
//! or update the entity's own row before you call `enqueue`.
//!
//! Order is not kept between destinations. On RabbitMQ, the destination is the routing key, so one key's events can
//! reorder across the routing keys of a topic exchange: `order.paid` can overtake `order.created`, even if both reach
//! the same queue. To keep them in order in that queue, use one routing key, and put the event's type in a header.
//!
//! These rules order only the broker's queue. [`Consumer`](crate::Consumer) keeps that order only on Kafka, because on
//! other brokers it handles messages concurrently, and later ones overtake a retry.
//!
//! # Other drivers
//!
//! `enqueue` and the relay use sqlx. With another driver, insert the row with plain SQL. The columns `payload` and
//! `key` are `bytea`, and `key` is optional. Bind bytes, or convert text as follows, so that Postgres does not
//! interpret its backslashes:
//!
//! ```sql
//! INSERT INTO idem_outbox (destination, payload) VALUES ($1, convert_to($2, 'UTF8'))
//! ```

mod age;
mod checkout;
mod insert;
mod migrations;
mod plan;
mod publish;
mod relay;
mod rows;

pub use insert::enqueue;
pub use relay::Relay;

/// The SQL script that creates the `idem_outbox` table.
///
/// It is safe to run at every startup, from many processes at once and under load. It installs into the first schema of
/// the `search_path`, and fails if a new table would hide one to which the role can write.
///
/// Its text can change between releases, so do not pass this constant to a migration tool. Copy `outbox.sql` instead.
///
/// When the script creates the table, it revokes the default privileges of `anon` and `authenticated`, which are the
/// roles of Supabase's public API. Restoring a dump grants them again, so revoke them afterwards.
///
/// If a logical publication will include the table, as one `FOR ALL TABLES` does, create it on the subscribers first.
pub const SCHEMA: &str = include_str!("../outbox.sql");
