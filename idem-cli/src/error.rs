//! Errors and their exit codes.

use idem::store::StoreError;
use tokio::time::error::Elapsed;

/// The exit codes. Scripts rely on these numbers and on the names in JSON output.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Exit {
    Failure = 1,
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    Requirement = 5,
    Declined = 6,
}

impl Exit {
    pub(crate) fn because(self, message: impl Into<String>) -> Error {
        Error { exit: self, message: message.into() }
    }
}

#[derive(serde::Serialize)]
pub(crate) struct Error {
    #[serde(rename = "error")]
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Error {
    /// Attributes the error to the user's input for `what`.
    pub(crate) fn usage(what: &str, error: impl Into<Self>) -> Self {
        Exit::Usage.because(format!("{what}: {}", error.into().message))
    }
}

impl<E: std::error::Error> From<E> for Error {
    fn from(error: E) -> Self {
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        if std::iter::successors(error.source(), |&cause| cause.source()).any(<dyn std::error::Error>::is::<Elapsed>) {
            message.push_str("; run `idem doctor` or raise --timeout");
        }
        Exit::Failure.because(message)
    }
}

/// Returns whether the store has denied the user a permission.
pub(crate) fn is_denial(error: &idem::Error) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
    causes.any(|cause| matches!(cause.downcast_ref(), Some(StoreError::Denied(_))))
}
