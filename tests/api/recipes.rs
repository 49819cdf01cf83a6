//! Runs the manual's recipes that call the reader's own code. `documents.rs` checks that their pages have the same
//! text.
#![cfg(all(feature = "axum", feature = "chrono", feature = "macros", feature = "redis", feature = "redis-streams"))]
#![allow(clippy::unused_async, reason = "the stubs stand in for async code")]
#![allow(clippy::print_stderr, reason = "the recipes print their errors")]

mod alerts;
mod batch;
mod encrypted;
mod form;
mod long_job;
mod queued_webhook;
mod replacing;
mod scheduled;
mod tool_call;
mod webhook;
