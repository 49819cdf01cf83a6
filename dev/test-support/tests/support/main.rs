//! Tests of the private servers and the fault-injecting proxy.

mod cached;
mod killed_owner;
mod monitor;
mod ports;
mod proxy;
mod redis_server;
mod skip;
mod topologies;
