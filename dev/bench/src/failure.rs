//! The error type of all benchmarks.

/// Ends the bench: a figure measured among errors is no figure.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
