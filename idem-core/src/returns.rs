//! The result type of an operation, and the meaning of its errors.
//!
//! The code that is generic over a user's result type is confined to this thin layer, so that the engine itself is not
//! generic.

use std::fmt;
use std::marker::PhantomData;

use crate::codec::{Codec, DecodeError, EncodeError, SizeLimit};
use crate::error::Error;
use crate::outcome::{Answered, Encoded, Keepable};
use crate::protocol::GivenUp;
use crate::record::Ending;

/// The return type of an operation: a `Result` with a [storable](Keepable) value and an error that [wraps
/// idem's](CarriesIdem).
#[diagnostic::on_unimplemented(
    message = "an idempotent function must return a `Result`, not `{Self}`",
    label = "write `Result<T, E>` with `E: From<idem::Error>`",
    note = "idem reports conflicts, mismatches and store failures through the function's error type"
)]
pub trait Reply: Sized {
    /// The success type, which is stored and replayed.
    #[doc(hidden)]
    type Value: Keepable;
    /// The function's own error type.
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
    /// Converts idem's `error` to this type.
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
/// [`at_most_once`](crate::Policy::at_most_once). With [`recover`](crate::Call::recover), the retry looks it up first.
/// If several predicates match, the precedence is `unknown`, `keep`, `reject`.
///
/// ```
/// use idem::call::Errors;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, Serialize, Deserialize, thiserror::Error)]
/// enum BookingError {
///     #[error("the address is invalid")]
///     Invalid,
///     #[error("the account is closed")]
///     Closed,
///     #[error("{0}")]
///     #[serde(skip)]
///     Idem(#[from] idem::Error),
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// # let engine = idem::Engine::in_memory();
/// const ERRORS: Errors<BookingError> = Errors::new()
///     .reject(|error| matches!(error, BookingError::Invalid))
///     .keep(|error| matches!(error, BookingError::Closed));
///
/// let book = || engine.operation("pickups.book").key("pickup-1").at_most_once().errors(ERRORS);
/// book().run(async |_| Err::<u32, _>(BookingError::Closed)).await.unwrap_err();
/// let again = book().run(async |_| Ok(1)).await;
/// assert!(matches!(again, Err(BookingError::Closed)), "replayed");
/// # }
/// ```
pub struct Errors<E> {
    unknown: Predicates<E>,
    keep: Option<Keep<E>>,
    reject: Option<fn(&E) -> bool>,
}

/// The `keep` predicates, with the functions that encode and decode the errors that they select.
struct Keep<E> {
    which: Predicates<E>,
    encode: fn(&E, Codec, SizeLimit) -> Encoded,
    decode: fn(Codec, &[u8]) -> Result<E, DecodeError>,
}

/// Selects an error if any of its functions does. It has a fixed size, so that `Errors` can be a constant, and a
/// small one, because the future of every call holds it.
struct Predicates<E>([Option<Predicate<E>>; 3]);

type Predicate<E> = fn(&E) -> bool;

impl<E> Predicates<E> {
    const NONE: Self = Self([None; 3]);

    const fn and(self, which: Predicate<E>) -> Self {
        let [first, second, None] = self.0 else {
            panic!("`Errors` takes at most three `unknown` and three `keep` predicates");
        };
        Self([Some(which), first, second])
    }

    const fn is_empty(&self) -> bool {
        self.0[0].is_none()
    }

    fn selects(&self, error: &E) -> bool {
        self.0.iter().flatten().any(|which| which(error))
    }
}

impl<E> Errors<E> {
    /// Creates a classification that selects no errors. An unclassified error allows a retry, or blocks the key under
    /// [`at_most_once`](crate::Policy::at_most_once).
    #[must_use]
    pub const fn new() -> Self {
        Self { unknown: Predicates::NONE, keep: None, reject: None }
    }

    /// Selects errors that leave the outcome unknown, such as timeouts. They block the key until
    /// [`recover`](crate::Call::recover) or [`Engine::resolve`](crate::Engine::resolve) resolves it, or the record
    /// expires.
    ///
    /// This does not cover crashes, including one that happens before the error is recorded. Use
    /// [`at_most_once`](crate::Call::at_most_once) if the side effect must not repeat.
    ///
    /// A later call selects further errors.
    ///
    /// # Panics
    ///
    /// Panics on the fourth call.
    #[must_use]
    pub const fn unknown(mut self, which: fn(&E) -> bool) -> Self {
        self.unknown = self.unknown.and(which);
        self
    }

    /// Selects permanent errors, which are stored and replayed.
    ///
    /// The error is [checked like a result](Codec#results-that-are-not-stored). If it cannot be stored, idem records
    /// the failure but not the error value, and duplicates fail with
    /// [`ResultNotKept`](crate::ErrorKind::ResultNotKept).
    ///
    /// If its `Serialize` impl fails, the error is treated as if this predicate had not selected it. A `#[serde(skip)]`
    /// variant that wraps an idem error is therefore never stored. If your error type converts idem's errors into
    /// something serializable, make sure that the predicate does not select them. Otherwise a transient failure of a
    /// nested call would be stored as permanent.
    ///
    /// A later call selects further errors.
    ///
    /// # Panics
    ///
    /// Panics on the fourth call.
    #[must_use]
    pub const fn keep(mut self, which: fn(&E) -> bool) -> Self
    where
        E: Keepable,
    {
        let earlier = if let Some(keep) = self.keep { keep.which } else { Predicates::NONE };
        self.keep = Some(Keep { which: earlier.and(which), encode: E::encode, decode: E::decode });
        self
    }

    /// Selects errors that guarantee that no side effect happened, such as validation errors. The key then accepts
    /// different arguments.
    ///
    /// This describes only the current attempt. If an earlier attempt crashed or failed with any other error, it may
    /// have had a side effect, so the key stays bound to the original arguments.
    ///
    /// A later call replaces the predicate, because each error that it selects lets the body run again.
    #[must_use]
    pub const fn reject(mut self, which: fn(&E) -> bool) -> Self {
        self.reject = Some(which);
        self
    }

    /// Decides how the attempt that returned `reply` ends, and encodes any result to store.
    fn judge<T: Keepable>(&self, reply: Result<&T, &E>, codec: Codec, limit: SizeLimit) -> Verdict {
        match reply {
            Ok(value) => Verdict::Finished(Ending::Completed, value.encode(codec, limit)),
            Err(error) => self.verdict(error, codec, limit),
        }
    }

    fn verdict(&self, error: &E, codec: Codec, limit: SizeLimit) -> Verdict {
        if self.unknown.selects(error) {
            return Verdict::GivenUp(GivenUp::Unknown);
        }
        if let Some(keep) = self.keep.as_ref().filter(|keep| keep.which.selects(error)) {
            match (keep.encode)(error, codec, limit) {
                // A `#[serde(skip)]` variant, such as one that wraps idem's own error, fails to serialize and is not
                // stored.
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
    /// The attempt has a value or a final error to store.
    Finished(Ending, Encoded),
    /// The attempt has no result to store.
    GivenUp(GivenUp),
}

/// Function pointers that encode, decode and construct an operation's return type `R`. Created by [`returns`].
pub struct Returns<R, E> {
    map_err: fn(Error) -> E,
    pub(crate) answered: fn(R, Answered) -> R,
    judge: Judge<R, E>,
    decode: fn(Codec, &[u8]) -> Result<R, DecodeError>,
    from_error: fn(E) -> R,
    pub(crate) is_error: fn(&R) -> bool,
    /// The classification of the operation's errors.
    pub errors: Errors<E>,
    /// Whether `errors` already accounts for `at_most_once`, as it does in idem-http. If so, an error that no predicate
    /// selects releases the key even under `at_most_once`, instead of leaving the outcome unknown.
    pub is_exhaustive: bool,
}

/// See [`Returns::verdict`].
type Judge<R, E> = fn(&Errors<E>, &R, Codec, SizeLimit) -> Verdict;

/// Creates the `Returns` for `R`. No other function that the attribute's expansion calls has the bound `R: Reply`, so
/// the compiler reports an unsuitable return type once instead of once per function.
#[must_use]
pub const fn returns<R: Reply>() -> Returns<R, R::Error> {
    Returns {
        map_err: R::Error::carry,
        answered: |reply, answered| R::from_result(reply.into_result().map(|value| value.answered(answered))),
        judge: |errors, reply, codec, limit| errors.judge(reply.as_result(), codec, limit),
        decode: |codec, payload| R::Value::decode(codec, payload).map(|value| R::from_result(Ok(value))),
        from_error: |error| R::from_result(Err(error)),
        is_error: |reply| reply.as_result().is_err(),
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
        judge: |errors, reply, codec, limit| errors.judge(reply.as_ref(), codec, limit),
        decode: |codec, payload| T::decode(codec, payload).map(Ok),
        from_error: Err,
        is_error: Result::is_err,
        errors: Errors::new(),
        is_exhaustive: false,
    }
}

impl<R, E> Returns<R, E> {
    /// Converts idem's error to the operation's reply.
    pub(crate) fn refuse(&self, error: Error) -> R {
        (self.from_error)((self.map_err)(error))
    }

    /// Returns a marker for the type `R`, for use in type inference.
    #[must_use]
    pub const fn typed(&self) -> Typed<R> {
        Typed(PhantomData)
    }

    /// Returns whether the operation has an `unknown` predicate, so that an error may leave the outcome unknown.
    pub(crate) const fn may_be_unknown(&self) -> bool {
        !self.errors.unknown.is_empty()
    }

    /// Decides how the attempt that returned `reply` ends, and encodes any result to store.
    pub(crate) fn verdict(&self, reply: &R, codec: Codec, limit: SizeLimit) -> Verdict {
        (self.judge)(&self.errors, reply, codec, limit)
    }

    /// Encodes a value that [`read`](Self::read) has returned as JSON. Like a replay, this ignores the predicates.
    #[cfg(feature = "testing")]
    pub(crate) fn encode_replayed(&self, reply: &R) -> Encoded {
        let keep = self.errors.keep.map(|keep| Keep { which: Predicates::NONE.and(|_| true), ..keep });
        match (self.judge)(&Errors { keep, ..Errors::new() }, reply, Codec::Json, SizeLimit::NONE) {
            Verdict::Finished(_, encoded) => encoded,
            Verdict::GivenUp(_) => Err(EncodeError::Serialize),
        }
    }

    /// Decodes a stored result as the function's return value. A stored error fails to decode unless the operation uses
    /// `keep`.
    pub(crate) fn read(&self, ending: Ending, codec: Codec, payload: &[u8]) -> Result<R, DecodeError> {
        match (ending, &self.errors.keep) {
            (Ending::Completed, _) => (self.decode)(codec, payload),
            (Ending::Failed, Some(keep)) => (keep.decode)(codec, payload).map(self.from_error),
            (Ending::Failed, None) => Err(DecodeError::error_kept::<E>()),
        }
    }
}

impl<T, E> Returns<Result<T, E>, E> {
    /// Converts the result of `recover` to the function's return value, or to `None` if the body must run.
    ///
    /// This takes the awaited result instead of the future. With a trait bound on the future, a `recover` of the wrong
    /// type would cause several compiler errors instead of one.
    pub fn recovered(&self, answer: Result<Option<T>, E>) -> Option<Result<T, E>> {
        answer.transpose()
    }
}

/// A marker for a function's return type.
pub struct Typed<R>(PhantomData<fn() -> R>);

impl<R> Typed<R> {
    /// Always returns `None`. The attribute starts the body's `async` block with
    /// `if let Some(ret) = typed.never() { return ret; }`. That `return` never runs, but it tells the compiler that the
    /// block's output is `R`, so the body gets the same coercions as in an ordinary function.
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

plain!(Errors<E>, Keep<E>, Predicates<E>, Returns<R, E>, Typed<R>);

impl<E> Default for Errors<E> {
    fn default() -> Self {
        Self::new()
    }
}
