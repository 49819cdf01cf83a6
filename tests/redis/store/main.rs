//! Tests of the Redis store on real servers: standalone, Cluster and Sentinel.

#![allow(clippy::unwrap_used, reason = "`allow-unwrap-in-tests` does not cover the functions that tests share")]

mod access;
mod cache;
mod callers;
mod cluster;
mod compatible;
mod completion;
mod conformance;
#[cfg(feature = "redis-credentials")]
mod credentials;
mod denied;
mod discovery;
mod durability;
mod envoy;
mod eviction;
mod full;
mod incidents;
mod isolation;
mod listing;
#[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
mod native_tls;
mod pools;
mod ready;
mod reconnects;
mod retries;
mod round_trips;
mod sentinels;
mod servers;
mod settings;
#[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
mod tls;
mod urls;
