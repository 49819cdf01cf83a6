//! Stores, recorders and scenarios that several test modules share.

#[macro_use]
mod delegate;

pub(crate) mod confirming;
pub(crate) mod measured;
pub(crate) mod outcomes;
pub(crate) mod scripted;
pub(crate) mod server;
pub(crate) mod table;
pub(crate) mod traced;
pub(crate) mod watched;
