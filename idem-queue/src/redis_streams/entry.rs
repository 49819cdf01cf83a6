//! Converts between stream entries and messages.

use bytes::Bytes;
use redis::{Cmd, Value};

use crate::disposition::Reason;
use crate::error::QueueError;
use crate::history::History;
use crate::message::{ID_HEADER, KEY_HEADER, Message};

const PAYLOAD_FIELD: &str = "payload";

pub(super) struct Entry {
    pub(super) id: String,
    fields: Vec<(Bytes, Bytes)>,
    /// `None` on the first delivery.
    pub(super) history: Option<History>,
}

impl Entry {
    /// Parses the reply to an `XREADGROUP` for one stream, in RESP2 or RESP3.
    pub(super) fn parse_read(reply: Value) -> Result<Vec<Self>, QueueError> {
        let entries = match reply {
            Value::Map(mut streams) => streams.pop().map(|(_, entries)| entries),
            other => array(other)?.pop().map(array).transpose()?.and_then(|mut stream| stream.pop()),
        };
        Self::parse_list(entries.unwrap_or(Value::Nil))
    }

    pub(super) fn parse_list(entries: Value) -> Result<Vec<Self>, QueueError> {
        array(entries)?.into_iter().map(Self::parse).collect()
    }

    fn parse(entry: Value) -> Result<Self, QueueError> {
        let mut parts = array(entry)?.into_iter();
        let (id, flat) = parts.next().zip(parts.next()).ok_or_else(malformed)?;
        let mut flat = array(flat)?.into_iter();
        let mut fields = Vec::with_capacity(flat.len() / 2);
        while let Some((name, value)) = flat.next().zip(flat.next()) {
            fields.push((bytes(name)?.into(), bytes(value)?.into()));
        }
        let history = parts.next().map(text).transpose()?.map(|text| History::parse(&text).unwrap_or_default());
        Ok(Self { id: text(id)?, fields, history })
    }

    pub(super) fn message(&self) -> Message {
        let (mut message, mut payload) = (Message::default(), None);
        for (name, value) in &self.fields {
            match &*String::from_utf8_lossy(name) {
                PAYLOAD_FIELD if payload.is_none() => payload = Some(value.clone()),
                // A lossy conversion could give two messages the same id.
                ID_HEADER if message.id.is_none() => message.id = String::from_utf8(value.to_vec()).ok(),
                KEY_HEADER if message.key.is_none() => message.key = Some(value.clone()),
                name => message.headers.push((name.to_owned(), value.clone())),
            }
        }
        Message { payload: payload.unwrap_or_default(), ..message }
    }

    /// Builds an `XADD` of the original fields, without the reason of an earlier dead letter.
    pub(super) fn copy_to(&self, stream: &str) -> Cmd {
        let mut command = redis::cmd("XADD");
        command.arg(stream).arg("*");
        for (name, value) in self.fields.iter().filter(|(name, _)| !name.starts_with(Reason::HEADER_PREFIX.as_bytes()))
        {
            command.arg(&name[..]).arg(&value[..]);
        }
        command
    }
}

pub(super) fn xadd(stream: &str, message: &Message) -> Cmd {
    let mut command = redis::cmd("XADD");
    command.arg(stream).arg("*").arg(PAYLOAD_FIELD).arg(&message.payload[..]);
    command.arg(message.id.as_deref().map(|id| (ID_HEADER, id)));
    command.arg(message.key.as_deref().map(|key| (KEY_HEADER, key)));
    for (name, value) in &message.headers {
        command.arg(name).arg(&value[..]);
    }
    command
}

// The client's own conversions would quote the payload in their errors.
fn array(value: Value) -> Result<Vec<Value>, QueueError> {
    value.into_sequence().map_err(|_| malformed())
}

fn bytes(value: Value) -> Result<Vec<u8>, QueueError> {
    if let Value::BulkString(bytes) = value { Ok(bytes) } else { Err(malformed()) }
}

fn text(value: Value) -> Result<String, QueueError> {
    String::from_utf8(bytes(value)?).map_err(|_| malformed())
}

fn malformed() -> QueueError {
    QueueError::client("Redis returned a malformed stream entry")
}
