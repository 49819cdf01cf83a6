//! Tests of the facade: the macros, the examples and the documentation.

mod checkout;
mod derived_keys;
mod documents;
mod event_keys;
mod examples;
mod existing;
mod expressions;
mod futures;
mod joins;
mod log;
mod messages;
mod names;
mod never_retried;
mod occurrences;
mod payments;
mod recipes;
mod shutdown;
mod small_store;
mod switching;
mod tutorial;
mod untrusted_text;
