//! What the tests of several examples share.
#![allow(
    async_fn_in_trait,
    missing_debug_implementations,
    missing_docs,
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    clippy::return_self_not_must_use,
    reason = "only the tests of this package use it"
)]

pub mod alerts;
pub mod downstream;
pub mod drills;
#[expect(dead_code, reason = "`tests/monitoring` uses the rest")]
#[path = "../../monitoring/suite/support"]
mod monitoring {
    pub(crate) mod files;
    pub(crate) mod promtool;
}
pub mod program;
pub mod sequences;
pub mod service;
pub mod traffic;
