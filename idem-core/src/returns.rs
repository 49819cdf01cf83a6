//! The result type of an operation, and the meaning of its errors.
//!
//! The code that is generic over a user's result type is confined to this thin layer, so that the engine itself is not
//! generic.

use std::fmt;
use std::marker::PhantomData;

use crate::codec::{Codec, DecodeError, Difference, EncodeError};
use crate::error::Error;
use crate::outcome::{Answered, Encoded, Keepable};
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
/// [`at_most_once`](crate::Policy::at_most_once). If several predicates match, the precedence is `unknown`, `keep`,
/// `reject`.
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
    unknown: Option<fn(&E) -> bool>,
    keep: Option<Keep<E>>,
    reject: Option<fn(&E) -> bool>,
}

/// See [`Keepable::encode_with_copy`].
type Encode<T> = fn(&T, Codec, usize) -> (Encoded, Option<T>);
/// See [`Keepable::difference_from_copy`].
type Compare<T> = fn(&T, &T) -> Option<Box<Difference>>;

/// The `keep` predicate, with the functions that encode, compare and decode the errors that it selects.
struct Keep<E> {
    which: fn(&E) -> bool,
    encode: Encode<E>,
    compare: Compare<E>,
    decode: fn(Codec, &[u8]) -> Result<E, DecodeError>,
}

impl<E> Errors<E> {
    /// Creates a classification that selects no errors. An unclassified error allows a retry, or blocks the key under
    /// [`at_most_once`](crate::Policy::at_most_once).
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
    /// The error is [checked like a result](Codec#results-that-are-not-stored). If it cannot be stored, idem records
    /// the failure but not the error value, and duplicates fail with
    /// [`ResultNotKept`](crate::ErrorKind::ResultNotKept).
    ///
    /// If its `Serialize` impl fails, the error is treated as if this predicate had not selected it. A `#[serde(skip)]`
    /// variant that wraps an idem error is therefore never stored. If your error type converts idem's errors into
    /// something serializable, make sure that the predicate does not select them. Otherwise a transient failure of a
    /// nested call would be stored as permanent.
    #[must_use]
    pub const fn keep(mut self, which: fn(&E) -> bool) -> Self
    where
        E: Keepable,
    {
        self.keep =
            Some(Keep { which, encode: E::encode_with_copy, compare: E::difference_from_copy, decode: E::decode });
        self
    }

    /// Selects errors that guarantee that no side effect happened, such as validation errors. The key then accepts
    /// different arguments.
    ///
    /// This describes only the current attempt. If an earlier attempt crashed or failed with any other error, it may
    /// have had a side effect, so the key stays bound to the original arguments.
    #[must_use]
    pub const fn reject(mut self, which: fn(&E) -> bool) -> Self {
        self.reject = Some(which);
        self
    }

    fn verdict(&self, error: &E, codec: Codec, max: usize) -> (Verdict, Option<E>) {
        if self.unknown.is_some_and(|which| which(error)) {
            return (Verdict::GivenUp(GivenUp::Unknown), None);
        }
        if let Some(keep) = self.keep.as_ref().filter(|keep| (keep.which)(error)) {
            match (keep.encode)(error, codec, max) {
                // A `#[serde(skip)]` variant, such as one that wraps idem's own error, fails to serialize and is not
                // stored.
                (Err(EncodeError::Serialize), _) => {}
                (encoded, copy) => return (Verdict::Finished(Ending::Failed, encoded), copy),
            }
        }
        let rejected = self.reject.is_some_and(|which| which(error));
        (Verdict::GivenUp(if rejected { GivenUp::Rejected } else { GivenUp::Released }), None)
    }
}

/// How an attempt ends.
pub(crate) enum Verdict {
    /// The attempt has a value or a final error to store.
    Finished(Ending, Encoded),
    /// The attempt has no result to store.
    GivenUp(GivenUp),
}

impl Verdict {
    /// Keeps the attempt finished, but without a result to replay.
    pub(crate) fn discard_result(&mut self) {
        if let Self::Finished(_, encoded) = self {
            *encoded = Ok(Kept::nothing());
        }
    }
}

/// Function pointers that encode, decode and construct an operation's return type `R`. Created by [`returns`].
pub struct Returns<R, E> {
    map_err: fn(Error) -> E,
    pub(crate) answered: fn(R, Answered) -> R,
    judge: Judge<R, E>,
    compare: fn(&Errors<E>, &R, &R) -> Option<Box<Difference>>,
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
type Judge<R, E> = fn(&Errors<E>, &R, Codec, usize) -> (Verdict, Option<R>);

/// Creates the `Returns` for `R`. No other function that the attribute's expansion calls has the bound `R: Reply`, so
/// the compiler reports an unsuitable return type once instead of once per function.
#[must_use]
pub const fn returns<R: Reply>() -> Returns<R, R::Error> {
    Returns {
        map_err: R::Error::carry,
        answered: |reply, answered| R::from_result(reply.into_result().map(|value| value.answered(answered))),
        judge: |errors, reply, codec, max| {
            let (verdict, copy) = judge(errors, reply.as_result(), codec, max);
            (verdict, copy.map(R::from_result))
        },
        compare: |errors, reply, copy| compare(errors, reply.as_result(), copy.as_result()),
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
        judge: |errors, reply, codec, max| judge(errors, reply.as_ref(), codec, max),
        compare: |errors, reply, copy| compare(errors, reply.as_ref(), copy.as_ref()),
        decode: |codec, payload| T::decode(codec, payload).map(Ok),
        from_error: Err,
        is_error: Result::is_err,
        errors: Errors::new(),
        is_exhaustive: false,
    }
}

fn judge<T: Keepable, E>(
    errors: &Errors<E>,
    reply: Result<&T, &E>,
    codec: Codec,
    max: usize,
) -> (Verdict, Option<Result<T, E>>) {
    match reply {
        Ok(value) => {
            let (encoded, copy) = value.encode_with_copy(codec, max);
            (Verdict::Finished(Ending::Completed, encoded), copy.map(Ok))
        }
        Err(error) => {
            let (verdict, copy) = errors.verdict(error, codec, max);
            (verdict, copy.map(Err))
        }
    }
}

fn compare<T: Keepable, E>(errors: &Errors<E>, reply: Result<&T, &E>, copy: Result<&T, &E>) -> Option<Box<Difference>> {
    match (reply, copy, &errors.keep) {
        (Ok(value), Ok(copy), _) => T::difference_from_copy(value, copy),
        (Err(error), Err(copy), Some(keep)) => (keep.compare)(error, copy),
        _ => None,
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
        self.errors.unknown.is_some()
    }

    /// Decides how the attempt that returned `reply` ends, and encodes any result to store. Also returns the decoded
    /// copy of that result.
    pub(crate) fn verdict(&self, reply: &R, codec: Codec, max: usize) -> (Verdict, Option<R>) {
        (self.judge)(&self.errors, reply, codec, max)
    }

    /// Returns how `reply` differs from its decoded copy, if there is one.
    pub(crate) fn difference(&self, reply: &R, copy: Option<&R>) -> Option<Box<Difference>> {
        (self.compare)(&self.errors, reply, copy?)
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

plain!(Errors<E>, Keep<E>, Returns<R, E>, Typed<R>);

impl<E> Default for Errors<E> {
    fn default() -> Self {
        Self::new()
    }
}
