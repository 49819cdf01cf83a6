//! The built-in drivers.

#[cfg(feature = "deadpool-postgres")]
mod session_deadpool;
#[cfg(feature = "sqlx")]
mod session_sqlx;
#[cfg(feature = "sqlx")]
pub(crate) mod sqlx;
#[cfg(feature = "tokio-postgres")]
pub(crate) mod tokio_postgres;
