//! Tests `examples/scheduled_job` without a scheduler. The package in `schedulers/` runs the whole program, on real
//! processes and through a simulated year.
#![allow(clippy::unused_async, reason = "the stubs stand in for async code")]

/// Discards the errors that the job prints, which would bury the report of a failed drill.
macro_rules! eprintln {
    ($($message:tt)*) => {
        _ = format!($($message)*)
    };
}

/// Includes the job and the function `exclusively`. The module supplies `send_report`.
macro_rules! job {
    () => {
        include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/scheduled_job/job.rs"));
        include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/scheduled_job/variants/exclusive.rs"));
    };
}

mod drills;
mod ticks;
mod traffic;
