//! Tests of the testing kit, written as its users would write them.
#![cfg(test)]

mod bank;
mod explore;
mod handlers;
mod io;
mod layer;
mod limits;
mod mocks;
mod payments;
mod proxy;
mod records;
mod recover_after;
mod simulation;
mod store;
mod unexplored;
