//! Converts between stream entries and messages.

use bytes::Bytes;
use redis::{Cmd, Value};

use crate::disposition::Reason;
use crate::error::{QueueError, require};
use crate::first_failure;
use crate::history::History;
use crate::message::{ID_HEADER, KEY_HEADER, Message};

pub(super) const PAYLOAD_FIELD: &str = "payload";
const ORIGIN_FIELD: &str = "idem-dead-origin";

/// One of the two streams that a group consumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// The stream that producers write and all groups read.
    Shared,
    /// The group's own stream, which holds copies of its redriven messages. A redrive does not make the original entry
    /// pending again, because trimming the shared stream could delete that entry.
    Redriven,
}

pub(super) struct Entry {
    pub(super) lane: Lane,
    pub(super) id: String,
    fields: Vec<(Bytes, Bytes)>,
    /// `None` on the first delivery.
    pub(super) history: Option<History>,
    pub(super) crashes: u32,
}

impl Entry {
    /// Parses the reply to an `XREADGROUP` for one stream, in RESP2 or RESP3.
    pub(super) fn parse_read(reply: Value) -> Result<Vec<Self>, QueueError> {
        let entries = match reply {
            Value::Map(mut streams) => streams.pop().map(|(_, entries)| entries),
            other => array(other)?.pop().map(array).transpose()?.and_then(|mut stream| stream.pop()),
        };
        Self::parse_list(entries.unwrap_or(Value::Nil), Lane::Shared)
    }

    pub(super) fn parse_list(entries: Value, lane: Lane) -> Result<Vec<Self>, QueueError> {
        array(entries)?.into_iter().map(|entry| Self::parse(entry, lane)).collect()
    }

    fn parse(entry: Value, lane: Lane) -> Result<Self, QueueError> {
        let mut parts = array(entry)?.into_iter();
        let (id, flat) = parts.next().zip(parts.next()).ok_or_else(malformed)?;
        let mut flat = array(flat)?.into_iter();
        let mut fields = Vec::with_capacity(flat.len() / 2);
        while let Some((name, value)) = flat.next().zip(flat.next()) {
            fields.push((bytes(name)?.into(), bytes(value)?.into()));
        }
        let history = parts.next().map(text).transpose()?.map(|text| History::parse(&text).unwrap_or_default());
        let crashes = if let Some(Value::Int(count)) = parts.next() { count.try_into().unwrap_or(u32::MAX) } else { 0 };
        Ok(Self { lane, id: text(id)?, fields, history, crashes })
    }

    pub(super) fn field(&self, name: &str) -> Option<&[u8]> {
        self.fields.iter().find(|(found, _)| found == name).map(|(_, value)| &value[..])
    }

    pub(super) fn message(&self, payload_field: &str) -> Message {
        let mut message = Message::default();
        let mut payload = None;
        for (name, value) in &self.fields {
            match &*String::from_utf8_lossy(name) {
                name if name == payload_field && payload.is_none() => payload = Some(value.clone()),
                // A lossy conversion could give two messages the same id.
                ID_HEADER if message.id.is_none() => message.id = String::from_utf8(value.to_vec()).ok(),
                KEY_HEADER if message.key.is_none() => message.key = Some(value.clone()),
                ORIGIN_FIELD if self.lane == Lane::Redriven => {}
                name => message.headers.push((name.to_owned(), value.clone())),
            }
        }
        first_failure::strip_header(Message { payload: payload.unwrap_or_default(), ..message })
    }

    /// Builds an `XADD` that copies this entry's fields, and adds its origin and the time of its first failure. The
    /// reason headers of an earlier dead letter are dropped.
    pub(super) fn copy(&self, from: &str, to: &str, failed_at: u64) -> Cmd {
        let is_stale =
            |name: &Bytes| name.starts_with(Reason::HEADER_PREFIX.as_bytes()) || name == first_failure::HEADER;
        let mut command = redis::cmd("XADD");
        command.arg(to).arg("*");
        for (name, value) in self.fields.iter().filter(|(name, _)| !is_stale(name)) {
            command.arg(&name[..]).arg(&value[..]);
        }
        command.arg((first_failure::HEADER, failed_at));
        match self.field(ORIGIN_FIELD).filter(|_| self.lane == Lane::Redriven) {
            Some(origin) => command.arg(ORIGIN_FIELD).arg(origin),
            None => command.arg(ORIGIN_FIELD).arg(format!("{from}/{}", self.id)),
        };
        command
    }
}

/// An entry id as its Unix time in milliseconds and its sequence number.
pub(super) type Position = (u64, u64);

pub(super) fn position(id: &str) -> Option<Position> {
    let (millis, sequence) = id.split_once('-')?;
    millis.parse().ok().zip(sequence.parse().ok())
}

pub(super) fn check_payload_field(name: &str) -> Result<(), QueueError> {
    require(!name.starts_with("idem-"), "`payload_field` must not start with `idem-`")
}

pub(super) fn xadd(stream: &str, payload_field: &str, message: &Message) -> Cmd {
    let mut command = redis::cmd("XADD");
    command.arg(stream).arg("*").arg(payload_field).arg(&message.payload[..]);
    command.arg(message.id.as_deref().map(|id| (ID_HEADER, id)));
    command.arg(message.key.as_deref().map(|key| (KEY_HEADER, key)));
    for (name, value) in &message.headers {
        command.arg(name).arg(&value[..]);
    }
    command
}

// These helpers replace the `redis` crate's conversions, whose errors would quote the payload.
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
