//! The broker-independent view of a message.

use std::fmt;

use bytes::Bytes;

/// Carries [`Message::id`] on brokers that have no field for it.
#[cfg(any(feature = "rdkafka", feature = "redis-streams"))]
pub(crate) const ID_HEADER: &str = "idem-id";
/// Carries [`Message::key`] on brokers that have no field for it.
#[cfg(any(feature = "lapin", feature = "redis-streams"))]
pub(crate) const KEY_HEADER: &str = "idem-key";

/// A message to publish or handle. Its `Debug` output omits the contents.
///
/// # Examples
///
/// ```
/// use idem::queue::Message;
///
/// let message = Message::new(r#"{"cents": 4200}"#).with_id("payment-1").with_header("tenant", "acme");
/// assert_eq!(message.header("tenant"), Some(&b"acme"[..]));
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The id assigned by the producer. Every copy of the message has the same id, so it is a good idempotency key.
    pub id: Option<String>,
    /// The partition key. Different messages may share it, so it is not an idempotency key.
    pub key: Option<Bytes>,
    /// The message body.
    pub payload: Bytes,
    /// The headers. Names that start with `idem-` are reserved.
    pub headers: Vec<(String, Bytes)>,
    /// Whether this is a Kafka record without a value, as opposed to one with an empty value.
    pub(crate) is_tombstone: bool,
}

impl Message {
    /// Creates a message without an id, key or headers.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { payload: payload.into(), ..Self::default() }
    }

    /// Sets the id.
    #[must_use]
    pub fn with_id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets the partition key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Appends a header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Returns the value of the last header called `name`.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().rfind(|(found, _)| found == name).map(|(_, value)| &value[..])
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message").field("payload_len", &self.payload.len()).finish_non_exhaustive()
    }
}
