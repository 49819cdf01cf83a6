//! A transactional outbox for Postgres.
//!
//! [`enqueue`] inserts a message in the caller's transaction, so the message exists only if that transaction commits. A
//! [`Relay`] then publishes it at least once, always with the same id, which consumers use as the idempotency key. Add
//! [`SCHEMA`] to your migrations first. It requires Postgres 13 or later.
//!
//! # Ordering
//!
//! Messages with the same destination and [key](Message::key) reach the broker in the order in which they were
//! enqueued. After a crash of the relay, a duplicate of an earlier message can still arrive later. Messages without a
//! key have no order.
//!
//! Concurrent transactions have no order either, because they can commit in a different order than they inserted. Lock
//! or update the entity's own row before you call `enqueue`.
//!
//! Order is not kept between destinations. On RabbitMQ, the destination is the routing key, so one key's events can
//! reorder across the routing keys of a topic exchange: `order.paid` can overtake `order.created`, even if both reach
//! the same queue. If their order matters, use one routing key, and put the event's type in a header.
//!
//! # Other drivers
//!
//! `enqueue` and the relay use sqlx 0.8. With another driver, insert the row with plain SQL. The columns `payload` and
//! `key` are `bytea`, and `key` is optional. Bind bytes, or convert text as follows, so that Postgres does not
//! interpret its backslashes:
//!
//! ```sql
//! INSERT INTO idem_outbox (destination, payload) VALUES ($1, convert_to($2, 'UTF8'))
//! ```

mod plan;
mod publish;
mod relay;
mod rows;

use sqlx::PgConnection;

use crate::message::Message;
pub use relay::Relay;

/// The SQL that creates the `idem_outbox` table. Add it to your migrations; running it again changes nothing.
pub const SCHEMA: &str = include_str!("../outbox.sql");

const INSERT: &str = "
    INSERT INTO idem_outbox (destination, message_id, key, payload, header_names, header_values)
    VALUES ($1, coalesce($2, gen_random_uuid()::text), $3, $4, $5, $6) RETURNING message_id";

/// Adds `message` to the outbox in the transaction `tx`, and returns its id. A message without an id gets a UUID.
///
/// `destination` is the stream, topic or routing key. Messages with the same destination and key are published [in
/// order](self#ordering).
///
/// # Errors
///
/// Fails if the insert fails, or unless the destination, the id and each header name are 1 to 255 bytes long.
///
/// # Examples
///
/// ```
/// use idem::queue::{Message, outbox};
///
/// async fn confirm(pool: &sqlx::PgPool, order: i64) -> Result<(), sqlx::Error> {
///     let mut tx = pool.begin().await?;
///     sqlx::query("UPDATE orders SET confirmed = true WHERE id = $1").bind(order).execute(&mut *tx).await?;
///     outbox::enqueue(&mut tx, "shipments", &Message::new(order.to_string())).await?;
///     tx.commit().await
/// }
/// ```
pub async fn enqueue(tx: &mut PgConnection, destination: &str, message: &Message) -> Result<String, sqlx::Error> {
    let (names, values): (Vec<&str>, Vec<&[u8]>) =
        message.headers.iter().map(|(name, value)| (&name[..], &value[..])).unzip();
    // Check the lengths here, because violating the table's constraint would abort the caller's transaction, and
    // Postgres would quote the payload in its error.
    if names
        .iter()
        .copied()
        .chain([destination])
        .chain(message.id.as_deref())
        .any(|text| !(1..=255).contains(&text.len()))
    {
        return Err(sqlx::Error::Encode("an outbox destination, id or header name must be 1 to 255 bytes long".into()));
    }
    // Every outbox statement is unnamed, because pgbouncer can give each transaction a different server connection.
    sqlx::query_scalar(INSERT)
        .persistent(false)
        .bind(destination)
        .bind(message.id.as_deref())
        .bind(message.key.as_deref())
        .bind(&message.payload[..])
        .bind(names)
        .bind(values)
        .fetch_one(tx)
        .await
}
