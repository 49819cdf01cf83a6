//! The calls behind the fixtures. A release runs them to write its fixtures, and later releases repeat them.

pub mod fixture;
pub mod http;
pub mod keys;
pub mod lists;
pub mod postgres;
pub mod states;
