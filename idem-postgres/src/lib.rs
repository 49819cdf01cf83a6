//! Postgres support for idem. Applications use this crate through `idem-rs`, as `idem::postgres`.
//!
//! Each driver feature implements [`Transaction`](idem_core::store::Transaction) for that driver's transactions, so that
//! a result commits together with its side effect. [`Adapter`] does the same for other drivers. The sqlx features also
//! provide `PostgresStore` for calls without a transaction. Both require [`SCHEMA`].
#![cfg_attr(docsrs, feature(doc_cfg))]

mod adapter;
mod drivers;
mod error;
mod macros;
mod row;
#[cfg(any(feature = "sqlx", feature = "sqlx-09"))]
mod store;
mod transaction;

pub use adapter::Adapter;
#[cfg(feature = "sqlx")]
pub use drivers::sqlx_08::Sqlx;
#[cfg(feature = "tokio-postgres")]
pub use drivers::tokio_postgres::TokioPostgres;
pub use error::PostgresError;
#[cfg(any(feature = "sqlx", feature = "sqlx-09"))]
pub use store::PostgresStore;

/// The SQL script that installs or upgrades idem's tables and routines.
///
/// It is safe to run at every startup, from many processes at once and under load.
pub const SCHEMA: &str = include_str!("../schema.sql");

/// Used by [`impl_transaction!`]. Not public API.
#[doc(hidden)]
pub mod __private {
    pub use idem_core::protocol::locate::Finding;
    pub use idem_core::protocol::{Claim, ClaimReply, Complete, CompleteReply};
    pub use idem_core::store::{Cause, StoreError, Transaction};

    pub use crate::transaction::{
        claim, complete, enter_call, enter_keyless_call, find_call, finish_call, finish_keyless_call, lock_call,
        probe_call, undo_call,
    };

    pub type Result<T> = std::result::Result<T, StoreError>;
}
