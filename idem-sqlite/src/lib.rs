//! The SQLite store of idem. Applications use it through `idem-rs`, as `idem::SqliteStore`.

mod error;
mod file;
mod store;
mod table;
mod turns;
mod worker;

pub use error::SqliteError;
pub use store::SqliteStore;
