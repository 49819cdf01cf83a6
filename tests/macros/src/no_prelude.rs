//! A module without the prelude, in which even names such as `Some` and `Ok` are undefined or redefined.
#![no_implicit_prelude]

use ::idem::{Error, IdempotencyKey, idempotent};

/// Takes the name of the standard `Result`.
#[derive(::core::fmt::Debug)]
pub struct Result;
/// Takes the name of the standard `Option`.
#[derive(::core::fmt::Debug)]
pub struct Option;
/// Takes the name of the standard `Box`.
#[derive(::core::fmt::Debug)]
pub struct Box;
/// Takes a type name that the expansion might use.
#[derive(::core::fmt::Debug)]
pub struct Site;
/// Takes another type name that the expansion might use.
#[derive(::core::fmt::Debug)]
pub struct Here;
/// Takes the name of the standard `String`.
#[derive(::core::fmt::Debug)]
pub struct String;
/// Takes the name of the standard `Vec`.
#[derive(::core::fmt::Debug)]
pub struct Vec;
/// Takes the name of the standard `Duration`.
#[derive(::core::fmt::Debug)]
pub struct Duration;
/// Takes the name of a static that the expansion might define.
pub const SITE: u8 = 0;
/// Takes the name of the `Some` variant.
#[expect(non_upper_case_globals, reason = "it is to clash with a variant")]
pub const Some: u8 = 0;
/// Takes the name of the `Ok` variant.
#[expect(non_upper_case_globals, reason = "it is to clash with a variant")]
pub const Ok: u8 = 0;

type Reply<T> = ::core::result::Result<T, Error>;

/// A key.
#[derive(::core::fmt::Debug, IdempotencyKey)]
pub struct Order {
    /// The order number.
    #[idem(key)]
    pub id: u64,
    /// The amount.
    pub cents: u64,
}

/// A key that is an enum.
#[derive(::core::fmt::Debug, IdempotencyKey)]
pub enum Event {
    /// A variant with a key field.
    Paid {
        /// The order number.
        #[idem(key)]
        order: u64,
        /// The amount.
        cents: u64,
    },
    /// A variant without fields.
    Closed,
}

/// Ships an order once.
///
/// # Errors
///
/// Returns any error from idem.
#[idempotent(key = order, lease = "10s")]
pub async fn ship(order: Order, note: &str) -> Reply<u64> {
    let length = ::core::convert::TryFrom::try_from(note.len());
    let length: u64 = length.unwrap_or_default();
    ::core::result::Result::Ok(order.cents + length)
}

/// Handles a closing event once.
///
/// # Errors
///
/// Returns any error from idem.
#[idempotent(key = event)]
pub async fn close(event: &Event) -> Reply<bool> {
    ::core::result::Result::Ok(::core::matches!(event, Event::Closed))
}
