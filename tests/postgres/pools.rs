//! Calls that begin and commit their own transaction on a pool.

mod attribute;
mod begin;
mod neighbors;
#[cfg(feature = "deadpool-postgres")]
mod on_deadpool;
mod on_sqlx;
