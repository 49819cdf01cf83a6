//! Tests of the testing kit, written as its users would write them.
#![cfg(test)]

mod bank;
mod handlers;
mod layer;
mod simulation;
mod store;
