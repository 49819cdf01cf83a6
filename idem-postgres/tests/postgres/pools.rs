//! Calls that begin and commit their own transaction on a pool.

mod attribute;
mod begin;
mod neighbors;
mod on_deadpool;
mod on_sqlx;
