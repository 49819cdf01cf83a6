//! Tests of the facade: the macros and the documentation.

mod derived_keys;
mod documents;
mod event_keys;
mod existing;
mod expressions;
mod futures;
mod joins;
#[cfg(feature = "macros")]
mod log;
mod messages;
mod names;
mod never_retried;
mod occurrences;
mod payments;
mod pool;
mod small_store;
mod switching;
mod tutorial;
mod untrusted_text;
