//! Handlers and their error types.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

use crate::disposition::Reason;
use crate::message::Message;

/// Processes messages for a [`Consumer`](crate::Consumer).
///
/// Use [`json`], or a function that takes a [`Message`]. Implement this trait to parse another format.
///
/// # Examples
///
/// This handler uses the message's id as the idempotency key:
///
/// ```
/// use anyhow::Context;
/// use idem::idempotent;
/// use idem::queue::{Consumer, Message, Source};
///
/// #[idempotent(name = "orders.ship", key = id)]
/// async fn ship(id: &str, order: u64) -> anyhow::Result<()> {
///     println!("shipping order {order}");
///     Ok(())
/// }
///
/// async fn handle(message: Message) -> anyhow::Result<()> {
///     let id = message.id.context("the message has no id")?;
///     ship(&id, serde_json::from_slice(&message.payload)?).await
/// }
///
/// async fn consume(source: impl Source, shutdown: impl Future) -> anyhow::Result<()> {
///     Ok(Consumer::new(source).run(handle, shutdown).await?)
/// }
/// ```
pub trait Handler {
    /// The value returned on success, which the consumer discards.
    type Output;
    /// The error that [`Rules`](crate::Rules) classify.
    type Error;
    /// The future that processes one message.
    type Future: Future<Output = Result<Self::Output, Self::Error>>;

    /// Starts processing `message`, or rejects it with [`Reason::unparsable`].
    fn handle(&mut self, message: &Message) -> Result<Self::Future, Reason>;
}

impl<F, Fut, T, E> Handler for F
where
    F: FnMut(Message) -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    type Output = T;
    type Error = E;
    type Future = Fut;

    fn handle(&mut self, message: &Message) -> Result<Fut, Reason> {
        Ok(self(message.clone()))
    }
}

/// Creates a handler that parses each payload as JSON and passes the value to `function`.
///
/// A UTF-8 byte order mark is ignored. A payload that does not parse is dead-lettered. A Kafka tombstone is `None` if
/// `function` takes an `Option`, and is dead-lettered otherwise.
pub fn json<P, F: FnMut(P) -> Fut, Fut>(function: F) -> Json<F, P> {
    Json { function, payload: PhantomData }
}

/// The handler returned by [`json`].
pub struct Json<F, P> {
    function: F,
    payload: PhantomData<fn(P)>,
}

impl<F, P, Fut, T, E> Handler for Json<F, P>
where
    F: FnMut(P) -> Fut,
    P: DeserializeOwned,
    Fut: Future<Output = Result<T, E>>,
{
    type Output = T;
    type Error = E;
    type Future = Fut;

    fn handle(&mut self, message: &Message) -> Result<Fut, Reason> {
        let payload = message.payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&message.payload);
        let is_tombstone = message.is_tombstone && payload.is_empty();
        let parsed = if is_tombstone { P::deserialize(Tombstone) } else { serde_json::from_slice(payload) };
        parsed.map(&mut self.function).map_err(Reason::unparsable)
    }
}

/// A deserializer for a Kafka tombstone, which yields `None` for an `Option` and fails for any other type. Treating a
/// tombstone as JSON `null` would be wrong, because `Value` and `()` accept `null` too.
struct Tombstone;

impl<'de> Deserializer<'de> for Tombstone {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("the record is a tombstone, and the handler does not take an `Option`"))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        visitor.visit_none()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<F, P> fmt::Debug for Json<F, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Json").finish_non_exhaustive()
    }
}

/// An error that a handler can return: any [`std::error::Error`], `anyhow::Error` or `Box<dyn Error + Send + Sync>`.
///
/// The compiler infers `Marker`, which only keeps the two blanket implementations from overlapping.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error type of a queue handler",
    note = "implement `std::error::Error`, or use `anyhow::Error` or `Box<dyn Error + Send + Sync>`"
)]
pub trait HandlerError<Marker> {
    /// Returns the first error in the chain of sources.
    fn as_error(&self) -> &(dyn StdError + 'static);
}

impl<E: StdError + 'static> HandlerError<()> for E {
    fn as_error(&self) -> &(dyn StdError + 'static) {
        self
    }
}

// This covers `anyhow::Error` and boxed errors. A single impl for `Into<Box<dyn Error>>` could replace both impls, but
// after an `anyhow::Error` is boxed, its outermost error can no longer be downcast.
impl<E: AsRef<dyn StdError + Send + Sync>> HandlerError<Box<()>> for E {
    fn as_error(&self) -> &(dyn StdError + 'static) {
        self.as_ref()
    }
}
