//! The error that a simulation or a check returns.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A failure of a [`Simulation`](crate::Simulation) or of [`check_records`](crate::check_records). The message names
/// the crash point, the delivery schedule or the record.
///
/// Return it from the test, or use `?` inside `proptest!`.
pub struct Failure(pub(crate) String);

impl Failure {
    pub(crate) fn context(self, context: impl fmt::Display) -> Self {
        Self(format!("{context}\n{self}"))
    }

    /// Returns whether the message reports a poisoned lock, by recognizing the `Debug` and `Display` output of the
    /// standard library's lock errors.
    pub(crate) fn is_poisoned_lock(&self) -> bool {
        ["PoisonError", "Poisoned(", "poisoned lock"].iter().any(|text| self.0.contains(text))
    }

    /// Runs user code and turns a panic, such as a failed assertion, into a failure.
    pub(crate) fn catch<T>(code: impl FnOnce() -> T) -> Result<T, Self> {
        catch_unwind(AssertUnwindSafe(code)).map_err(|panic| {
            let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Self(message.unwrap_or("panicked without a message").to_owned())
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Same as `Display`, because the test harness prints errors with `Debug`.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}
