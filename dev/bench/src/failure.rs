//! The error type of all benchmarks.

/// An error that aborts the benchmark, because a measurement that includes failed calls would be meaningless.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
