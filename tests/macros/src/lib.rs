//! A downstream crate that enables the strictest lints.
//!
//! The expansions of `#[idempotent]` and `#[derive(IdempotencyKey)]` must not trigger any lint, wherever the macros are
//! used, and the lints must still apply to the user's code. Each `#[expect]` here names a lint that has to fire in the
//! body of an annotated function, and clippy reports it if it does not.
//!
//! The tests call the functions that must compile. `shapes` has one call for each shape of function, and `behaviour`
//! checks their other properties.
//!
//! `cargo xtask ci` runs this crate's tests, and runs clippy on it with all warnings denied.
#![warn(
    unused,
    missing_docs,
    missing_debug_implementations,
    unreachable_pub,
    unused_qualifications,
    unused_results,
    unused_lifetimes,
    single_use_lifetimes,
    trivial_casts,
    let_underscore_drop,
    rust_2018_idioms,
    rust_2021_compatibility,
    rust_2024_compatibility
)]
#![warn(clippy::all, clippy::pedantic, clippy::nursery)]
#![allow(clippy::unused_async_trait_impl, reason = "its fix runs a method before its first poll")]
#![forbid(unsafe_code)]

// These modules shadow every crate that an expansion might refer to.
/// Not the standard library.
pub mod std {}
/// Not the core library.
pub mod core {}
/// Not the runtime.
pub mod tokio {}
/// Not the facade.
pub mod idem {}
/// Not serde.
pub mod serde {}

pub mod derived;
pub mod exported;
pub mod names;
pub mod no_prelude;
pub mod seen;

#[cfg(test)]
mod behaviour;
#[cfg(test)]
mod shapes;
