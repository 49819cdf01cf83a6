//! The errors of the store, and their classification.

use std::fmt;

use idem_core::store::{Busy, StoreError};
use rusqlite::ErrorCode;

const LOCKED: &str = "another connection keeps the SQLite file locked";

/// The reason why a [`SqliteStore`](crate::SqliteStore) cannot open its file or serve a request.
#[derive(Clone, thiserror::Error)]
#[error("{message}")]
pub struct SqliteError {
    kind: Kind,
    message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Another connection holds a lock.
    Busy,
    /// A retry cannot help until the setup is corrected.
    Config,
    /// Nothing was written, and a retry may succeed.
    Unavailable,
    /// SQLite failed in a way that does not show how far it got.
    Io,
    /// A commit failed, and may have been applied.
    Ambiguous,
}

impl SqliteError {
    pub(crate) fn config(message: impl fmt::Display) -> Self {
        Self { kind: Kind::Config, message: message.to_string() }
    }

    pub(crate) fn unavailable(message: &str) -> Self {
        Self { kind: Kind::Unavailable, message: message.to_owned() }
    }

    /// Converts an error of the driver. A `From` impl would make the driver's version part of the public API.
    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub(crate) fn from_driver(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy) => Self { kind: Kind::Busy, message: LOCKED.to_owned() },
            Some(ErrorCode::DiskFull) => Self::unavailable("the disk is full"),
            Some(ErrorCode::NotADatabase) => Self::config("the file is not a SQLite database, or is damaged"),
            Some(ErrorCode::DatabaseCorrupt) => Self::config("the file is damaged; restore it from a backup"),
            Some(ErrorCode::ReadOnly) => {
                Self::config("the file or its directory is read-only for this process; correct that and restart")
            }
            Some(ErrorCode::CannotOpen) => Self::unavailable(
                "SQLite cannot open the file or its journal; check their permissions and the limit on open files",
            ),
            _ => Self { kind: Kind::Io, message: format!("SQLite failed: {error}") },
        }
    }

    /// Classifies this as the error of a `COMMIT`.
    pub(crate) fn at_commit(self) -> Self {
        if self.kind == Kind::Io { Self { kind: Kind::Ambiguous, ..self } } else { self }
    }

    pub(crate) fn context(self, context: impl fmt::Display) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.kind == Kind::Busy
    }

    pub(crate) fn into_store_error(self) -> StoreError {
        match self.kind {
            Kind::Busy => StoreError::Unavailable(Busy(LOCKED).into()),
            Kind::Config => StoreError::Config(self.into()),
            Kind::Unavailable | Kind::Io => StoreError::Unavailable(self.into()),
            Kind::Ambiguous => StoreError::Ambiguous(self.into()),
        }
    }
}

/// Uses the `Display` format, because an error that `main` returns is printed with `Debug`.
impl fmt::Debug for SqliteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
