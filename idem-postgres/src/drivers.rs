//! The built-in drivers.

#[cfg(any(feature = "sqlx", feature = "sqlx-09"))]
pub(crate) mod pool;
#[cfg(feature = "deadpool-postgres")]
mod session_deadpool;
#[cfg(feature = "tokio-postgres")]
pub(crate) mod tokio_postgres;

// `sqlx.rs` and `session_sqlx.rs` are compiled once per sqlx version. These modules supply what differs.
#[cfg(feature = "sqlx")]
#[path = "drivers"]
pub(crate) mod sqlx_08 {
    use std::convert::identity as trusted;

    use ::sqlx::{self as driver, TransactionManager};

    mod session_sqlx;
    mod sqlx;

    /// The marker type of sqlx 0.8 in [`Transaction`](idem_core::store::Transaction) and [`Adapter`](crate::Adapter).
    #[derive(Debug)]
    #[non_exhaustive]
    pub struct Sqlx;
}

#[cfg(feature = "sqlx-09")]
#[path = "drivers"]
mod sqlx_09 {
    use ::sqlx_09::{self as driver, AssertSqlSafe as trusted};
    use ::sqlx_core_09::transaction::TransactionManager;

    #[allow(clippy::duplicate_mod, reason = "one copy per sqlx version")]
    mod session_sqlx;
    #[allow(clippy::duplicate_mod, reason = "one copy per sqlx version")]
    mod sqlx;

    /// The marker type of sqlx 0.9.
    #[derive(Debug)]
    #[allow(unreachable_pub, reason = "callers infer it")]
    pub struct Sqlx;
}
