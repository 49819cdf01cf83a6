//! Inserts a message in the caller's transaction.

use crate::message::Message;
use sqlx::{Connection as _, Executor as _, PgConnection};

const INSERT: &str = "
    INSERT INTO idem_outbox (destination, message_id, key, payload, header_names, header_values)
    VALUES ($1, coalesce($2, gen_random_uuid()::text), $3, $4, $5, $6) RETURNING message_id";
/// Fails with `NO_TRANSACTION` outside a transaction, and otherwise changes nothing.
const PROBE: &str = "SAVEPOINT idem_enqueue; RELEASE idem_enqueue";
const NO_TRANSACTION: &str = "25P01";

/// Adds `message` to the outbox in the transaction `tx`, and returns its id. A message without an id gets a UUID.
///
/// `destination` is the stream, topic or routing key. Messages with the same destination and key are published [in
/// order](crate::outbox#ordering).
///
/// While a migration locks the table, each call waits and holds its connection, even if it is cancelled. To keep the
/// pool free for other queries, give the transaction a short `SET LOCAL lock_timeout`, which limits its other lock
/// waits too.
///
/// # Errors
///
/// Fails if the insert fails. It also fails in these cases, which leave the transaction usable:
///
/// - The connection has no open transaction.
/// - The destination, the id or a header's name is empty, is longer than 255 bytes, or contains NUL.
/// - The message is a Kafka tombstone, which the table cannot tell from an empty value.
///
/// # Examples
///
/// ```
/// use idem::queue::{Message, outbox};
///
/// #[idem::idempotent(name = "orders.confirm", key = order, tx = db)]
/// async fn confirm(db: &sqlx::PgPool, order: i64) -> anyhow::Result<()> {
///     sqlx::query("UPDATE orders SET confirmed = true WHERE id = $1").bind(order).execute(&mut *db).await?;
///     outbox::enqueue(db, "shipments", &Message::new(order.to_string())).await?;
///     Ok(())
/// }
/// ```
pub async fn enqueue(tx: &mut PgConnection, destination: &str, message: &Message) -> Result<String, sqlx::Error> {
    let (names, values): (Vec<&str>, Vec<&[u8]>) =
        message.headers.iter().map(|(name, value)| (&name[..], &value[..])).unzip();
    // Check the text here, because Postgres would abort the caller's transaction, and could quote the payload in its
    // error.
    if names
        .iter()
        .copied()
        .chain([destination])
        .chain(message.id.as_deref())
        .any(|text| !(1..=255).contains(&text.len()) || text.contains('\0'))
    {
        let rule = "an outbox destination, id or header name must be 1 to 255 bytes long, without NUL";
        return Err(sqlx::Error::Encode(rule.into()));
    }
    if message.is_tombstone && message.payload.is_empty() {
        return Err(sqlx::Error::Encode("the outbox cannot store a Kafka tombstone; publish it directly".into()));
    }
    require_transaction(tx).await?;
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

async fn require_transaction(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    if connection.is_in_transaction() {
        return Ok(());
    }
    // sqlx does not count a transaction that a plain `BEGIN` has started.
    match connection.execute(PROBE).await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(NO_TRANSACTION) => {
            Err(sqlx::Error::Configuration("`enqueue` needs an open transaction; call `begin()` and pass it".into()))
        }
        result => result.map(drop),
    }
}
