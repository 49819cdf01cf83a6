//! Tests that run the real binary against real servers.
#![cfg(test)]

mod changes;
mod connection;
mod incident;
mod reading;
mod support;
