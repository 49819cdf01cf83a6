//! Converts between AMQP properties and messages.

use bytes::Bytes;
use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable, ShortString};

use crate::disposition::Reason;
use crate::error::QueueError;
use crate::history::History;
use crate::message::{KEY_HEADER, Message};

pub(super) const HISTORY_HEADER: &str = "idem-history";
/// The original routing key, which a retry or redrive would otherwise replace with the queue's name.
const ROUTING_KEY_HEADER: &str = "idem-routing-key";
const PERSISTENT: u8 = 2;
/// Headers that describe an earlier delivery. A copied `x-death` can make the broker drop a retry as a cycle.
const STALE_PREFIXES: [&str; 6] =
    [HISTORY_HEADER, Reason::HEADER_PREFIX, "x-death", "x-first-death-", "x-last-death-", "x-delivery-count"];

pub(super) fn short(text: &str) -> Result<ShortString, QueueError> {
    let too_long = |_| QueueError::client("AMQP limits names, routing keys and message ids to 255 bytes");
    ShortString::try_new(text).map_err(too_long)
}

pub(super) fn long(bytes: impl AsRef<[u8]>) -> AMQPValue {
    AMQPValue::LongString(bytes.as_ref().into())
}

pub(super) fn encode(message: &Message) -> Result<BasicProperties, QueueError> {
    let mut headers = FieldTable::default();
    for (name, value) in &message.headers {
        headers.insert(short(name)?, long(value));
    }
    if let Some(key) = &message.key {
        headers.insert(KEY_HEADER.into(), long(key));
    }
    let properties = BasicProperties::default().with_delivery_mode(PERSISTENT).with_headers(headers);
    Ok(match &message.id {
        Some(id) => properties.with_message_id(short(id)?),
        None => properties,
    })
}

pub(super) fn decode(delivery: &lapin::message::Delivery, payload: Vec<u8>) -> (Message, History) {
    let (mut message, mut history) = (Message::new(payload), History::default());
    message.id = delivery.properties.message_id().as_ref().map(ToString::to_string);
    for (name, value) in delivery.properties.headers().iter().flatten() {
        let Some(value) = scalar(value) else { continue };
        match name.as_str() {
            HISTORY_HEADER => history = History::parse(&String::from_utf8_lossy(&value)).unwrap_or_default(),
            KEY_HEADER => message.key = Some(value),
            name => message.headers.push((name.to_owned(), value)),
        }
    }
    if message.header(ROUTING_KEY_HEADER).is_none() {
        message = message.with_header(ROUTING_KEY_HEADER, delivery.routing_key.to_string());
    }
    (message, history)
}

fn scalar(value: &AMQPValue) -> Option<Bytes> {
    let value: &dyn ToString = match value {
        AMQPValue::LongString(value) => return Some(Bytes::copy_from_slice(value.as_bytes())),
        AMQPValue::ByteArray(value) => return Some(Bytes::copy_from_slice(value.as_slice())),
        AMQPValue::ShortString(value) => value,
        AMQPValue::Boolean(value) => value,
        AMQPValue::ShortShortInt(value) => value,
        AMQPValue::ShortShortUInt(value) => value,
        AMQPValue::ShortInt(value) => value,
        AMQPValue::ShortUInt(value) => value,
        AMQPValue::LongInt(value) => value,
        AMQPValue::LongUInt(value) => value,
        AMQPValue::LongLongInt(value) => value,
        AMQPValue::Timestamp(value) => value,
        AMQPValue::Float(value) => value,
        AMQPValue::Double(value) => value,
        _ => return None,
    };
    Some(value.to_string().into())
}

/// Returns the properties for republishing a delivery with `extra` headers.
///
/// Three values move to inert headers: `expiration` would delete a dead letter, another user's `user_id` would be
/// rejected, and `CC` would route the copy to more queues.
pub(super) fn copy(delivery: &lapin::message::Delivery, extra: &[(&'static str, String)]) -> BasicProperties {
    let original = &delivery.properties;
    let mut headers = FieldTable::default();
    headers.insert(ROUTING_KEY_HEADER.into(), long(delivery.routing_key.as_str()));
    for (name, value) in original.headers().iter().flatten() {
        if !STALE_PREFIXES.iter().any(|prefix| name.as_str().starts_with(prefix)) {
            headers.insert(if name.as_str() == "CC" { "idem-cc".into() } else { name.clone() }, value.clone());
        }
    }
    for (name, value) in [("idem-expiration", original.expiration()), ("idem-user-id", original.user_id())] {
        if let Some(value) = value {
            headers.insert(name.into(), long(value.as_str()));
        }
    }
    for (name, value) in extra {
        headers.insert((*name).into(), long(value));
    }
    let mut copy = BasicProperties::default().with_delivery_mode(PERSISTENT).with_headers(headers);
    // lapin cannot unset a property, so the rest are copied one by one.
    macro_rules! keep {
        ($($get:ident => $set:ident,)*) => {$(
            if let Some(value) = original.$get() {
                copy = copy.$set(value.to_owned());
            }
        )*};
    }
    keep! {
        content_type => with_content_type,
        content_encoding => with_content_encoding,
        priority => with_priority,
        correlation_id => with_correlation_id,
        reply_to => with_reply_to,
        message_id => with_message_id,
        timestamp => with_timestamp,
        kind => with_type,
        app_id => with_app_id,
        cluster_id => with_cluster_id,
    }
    copy
}
