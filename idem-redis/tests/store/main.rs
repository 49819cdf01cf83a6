//! Tests of the Redis store on real servers: standalone, Cluster and Sentinel.

mod access;
mod by_hand;
mod callers;
mod cluster;
mod conformance;
mod full;
mod incidents;
mod sentinels;
