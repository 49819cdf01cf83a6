//! The result type of an operation, and the meaning of its errors.
//!
//! All that is generic over a user's result is here and thin; the engine is not generic at all.

use std::fmt;
use std::marker::PhantomData;

use crate::codec::{Codec, DecodeError, EncodeError};
use crate::error::Error;
use crate::outcome::{Answered, Keepable};
use crate::protocol::GivenUp;
use crate::record::{Ending, Kept};

/// The return type of an operation: a `Result` with a [storable](Keepable) value and an error that [wraps
/// idem's](CarriesIdem).
#[diagnostic::on_unimplemented(
    message = "an idempotent function must return a `Result`, not `{Self}`",
    label = "write `Result<T, E>` with `E: From<idem::Error>`",
    note = "idem reports conflicts, mismatches and store failures through the function's error type"
)]
pub trait Reply: Sized {
    /// What is kept and replayed.
    #[doc(hidden)]
    type Value: Keepable;
    /// The function's own error.
    #[doc(hidden)]
    type Error: CarriesIdem;
    #[doc(hidden)]
    fn from_result(result: Result<Self::Value, Self::Error>) -> Self;
    #[doc(hidden)]
    fn as_result(&self) -> Result<&Self::Value, &Self::Error>;
    #[doc(hidden)]
    fn into_result(self) -> Result<Self::Value, Self::Error>;
}

impl<T: Keepable, E: CarriesIdem> Reply for Result<T, E> {
    type Value = T;
    type Error = E;

    fn from_result(result: Self) -> Self {
        result
    }

    fn as_result(&self) -> Result<&T, &E> {
        self.as_ref()
    }

    fn into_result(self) -> Self {
        self
    }
}

/// An error type that implements `From<idem::Error>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot represent idem's errors (conflicts, mismatches and store failures)",
    label = "needs `From<idem::Error>`",
    note = "add a variant: `#[error(\"{{0}}\")] Idem(#[from] idem::Error)`; `anyhow::Error` and `Box<dyn Error + Send + Sync>` work as they are",
    note = "for an error type from another crate, convert idem's error with `map_err`, as in `map_err = std::io::Error::other`"
)]
pub trait CarriesIdem {
    /// The error that holds `error`.
    #[doc(hidden)]
    fn carry(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E: From<Error>> CarriesIdem for E {
    fn carry(error: Error) -> Self {
        error.into()
    }
}

/// Classifies an operation's errors by what they prove.
///
/// An unclassified error releases the key for a retry with the same arguments, or blocks it under
/// [`at_most_once`](crate::Policy::at_most_once). If several predicates match, the precedence is `unknown`, `keep`, `reject`.
///
/// ```
/// use idem::call::Errors;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, Serialize, Deserialize, thiserror::Error)]
/// enum PayError {
///     #[error("the card was declined")]
///     Declined,
///     #[error("the account is closed")]
///     Closed,
///     #[error("{0}")]
///     #[serde(skip)]
///     Idem(#[from] idem::Error),
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// # let engine = idem::Engine::in_memory();
/// const ERRORS: Errors<PayError> = Errors::new()
///     .reject(|error| matches!(error, PayError::Declined))
///     .keep(|error| matches!(error, PayError::Closed));
///
/// let charge = || engine.operation("payments.charge").key("order-1").at_most_once().errors(ERRORS);
/// charge().run(async |_| Err::<u32, _>(PayError::Closed)).await.unwrap_err();
/// let again = charge().run(async |_| Ok(1)).await;
/// assert!(matches!(again, Err(PayError::Closed)), "replayed");
/// # }
/// ```
pub struct Errors<E> {
    unknown: Option<fn(&E) -> bool>,
    keep: Option<Keep<E>>,
    reject: Option<fn(&E) -> bool>,
}

pub(crate) type Encoded = Result<Kept, EncodeError>;

/// Which errors are kept, and how.
struct Keep<E> {
    which: fn(&E) -> bool,
    encode: fn(&E, Codec, usize) -> Encoded,
    decode: fn(Codec, &[u8]) -> Result<E, DecodeError>,
}

impl<E> Errors<E> {
    /// Creates a classification in which every error allows a retry.
    #[must_use]
    pub const fn new() -> Self {
        Self { unknown: None, keep: None, reject: None }
    }

    /// Selects errors that leave the outcome unknown, such as timeouts. They block the key until
    /// [`recover`](crate::Call::recover) or [`Engine::resolve`](crate::Engine::resolve) resolves it, or the record
    /// expires.
    ///
    /// This does not cover crashes, including one that happens before the error is recorded. Use
    /// [`at_most_once`](crate::Call::at_most_once) if the side effect must not repeat.
    #[must_use]
    pub const fn unknown(mut self, which: fn(&E) -> bool) -> Self {
        self.unknown = Some(which);
        self
    }

    /// Selects permanent errors, which are stored and replayed.
    ///
    /// If the error exceeds `max_result` or does not round-trip, idem records the failure but not the error value, and
    /// duplicates fail with [`ResultNotKept`](crate::ErrorKind::ResultNotKept).
    ///
    /// If its `Serialize` impl fails, the error is treated as if this predicate had not selected it. A `#[serde(skip)]`
    /// variant that wraps an idem error is therefore never stored. If your error type converts idem's errors into something
    /// serializable, make sure that the predicate does not select them. Otherwise a transient failure of a nested call would
    /// be stored as permanent.
    #[must_use]
    pub const fn keep(mut self, which: fn(&E) -> bool) -> Self
    where
        E: Keepable,
    {
        self.keep = Some(Keep { which, encode: E::encode, decode: E::decode });
        self
    }

    /// Selects errors that guarantee that no side effect happened, such as validation errors. The key then accepts
    /// different arguments.
    ///
    /// This describes only the current attempt. If an earlier attempt crashed or failed with any other error, it may have
    /// had a side effect, so the key stays bound to the original arguments.
    #[must_use]
    pub const fn reject(mut self, which: fn(&E) -> bool) -> Self {
        self.reject = Some(which);
        self
    }

    fn verdict(&self, error: &E, codec: Codec, max: usize) -> Verdict {
        if self.unknown.is_some_and(|which| which(error)) {
            return Verdict::GivenUp(GivenUp::Unknown);
        }
        if let Some(keep) = self.keep.as_ref().filter(|keep| (keep.which)(error)) {
            match (keep.encode)(error, codec, max) {
                // The variant of idem's own error is skipped, and fails so: it is not one to keep.
                Err(EncodeError::Serialize) => {}
                encoded => return Verdict::Finished(Ending::Failed, encoded),
            }
        }
        let rejected = self.reject.is_some_and(|which| which(error));
        Verdict::GivenUp(if rejected { GivenUp::Rejected } else { GivenUp::Released })
    }
}

/// How an attempt ends.
pub(crate) enum Verdict {
    /// With a result to keep.
    Finished(Ending, Encoded),
    /// Without one.
    GivenUp(GivenUp),
}

/// What an operation that returns `R` needs to know of it, as functions: see [`returns`].
pub struct Returns<R, E> {
    map_err: fn(Error) -> E,
    pub(crate) answered: fn(R, Answered) -> R,
    encode: fn(&R, Codec, usize) -> Result<Encoded, &E>,
    decode: fn(Codec, &[u8]) -> Result<R, DecodeError>,
    of_error: fn(E) -> R,
    /// What its errors say.
    pub errors: Errors<E>,
    /// Whether the caller applies `at_most_once` in its own classification, so that an unselected error releases the key.
    pub is_exhaustive: bool,
}

/// Witnesses that an operation may return `R`. The bound is here and nowhere else on a call's way, so that a type that does
/// not meet it is reported once.
#[must_use]
pub const fn returns<R: Reply>() -> Returns<R, R::Error> {
    Returns {
        map_err: R::Error::carry,
        answered: |reply, answered| R::from_result(reply.into_result().map(|value| value.answered(answered))),
        encode: |reply, codec, max| reply.as_result().map(|value| value.encode(codec, max)),
        decode: |codec, payload| R::Value::decode(codec, payload).map(|value| R::from_result(Ok(value))),
        of_error: |error| R::from_result(Err(error)),
        errors: Errors::new(),
        is_exhaustive: false,
    }
}

/// Like [`returns`], for any error type.
#[must_use]
pub const fn returns_mapped<T: Keepable, E>(map_err: fn(Error) -> E) -> Returns<Result<T, E>, E> {
    Returns {
        map_err,
        answered: |reply, answered| reply.map(|value| value.answered(answered)),
        encode: |reply, codec, max| reply.as_ref().map(|value| value.encode(codec, max)),
        decode: |codec, payload| T::decode(codec, payload).map(Ok),
        of_error: Err,
        errors: Errors::new(),
        is_exhaustive: false,
    }
}

impl<R, E> Returns<R, E> {
    /// Converts idem's error to the operation's reply.
    pub(crate) fn refuse(&self, error: Error) -> R {
        (self.of_error)((self.map_err)(error))
    }

    /// The type alone.
    #[must_use]
    pub const fn typed(&self) -> Typed<R> {
        Typed(PhantomData)
    }

    /// Whether an error may leave the outcome unknown.
    pub(crate) const fn may_be_unknown(&self) -> bool {
        self.errors.unknown.is_some()
    }

    /// How the attempt that returned `reply` ends.
    pub(crate) fn verdict(&self, reply: &R, codec: Codec, max: usize) -> Verdict {
        match (self.encode)(reply, codec, max) {
            Ok(encoded) => Verdict::Finished(Ending::Completed, encoded),
            Err(error) => self.errors.verdict(error, codec, max),
        }
    }

    /// The reply that a kept result stands for. An operation that keeps no errors can't read one.
    pub(crate) fn read(&self, ending: Ending, codec: Codec, payload: &[u8]) -> Result<R, DecodeError> {
        match (ending, &self.errors.keep) {
            (Ending::Completed, _) => (self.decode)(codec, payload),
            (Ending::Failed, Some(keep)) => (keep.decode)(codec, payload).map(self.of_error),
            (Ending::Failed, None) => Err(DecodeError::error_kept::<E>()),
        }
    }
}

impl<T, E> Returns<Result<T, E>, E> {
    /// What `recover` found out, as a reply of the function; `None` if the body is to run.
    ///
    /// Without a bound on a future: a wrong one would be reported several times.
    pub fn recovered(&self, answer: Result<Option<T>, E>) -> Option<Result<T, E>> {
        answer.transpose()
    }
}

/// What a function returns, as a type.
pub struct Typed<R>(PhantomData<fn() -> R>);

impl<R> Typed<R> {
    /// Nothing. An early `return` of it types the body's block as the function's own, with all coercions.
    #[must_use]
    pub const fn never(self) -> Option<R> {
        let Self(PhantomData) = self;
        None
    }
}

macro_rules! plain {
    ($($type:ident<$($parameter:ident),*>),*) => {$(
        impl<$($parameter),*> Clone for $type<$($parameter),*> {
            fn clone(&self) -> Self {
                *self
            }
        }

        impl<$($parameter),*> Copy for $type<$($parameter),*> {}

        impl<$($parameter),*> fmt::Debug for $type<$($parameter),*> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($type))
            }
        }
    )*};
}

plain!(Errors<E>, Keep<E>, Returns<R, E>, Typed<R>);

impl<E> Default for Errors<E> {
    fn default() -> Self {
        Self::new()
    }
}
