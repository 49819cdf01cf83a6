//! Tests of the Redis store on real servers: standalone, Cluster and Sentinel.
//!
//! These tests are slow or need optional features of idem. `main.rs` lists the quick ones.
//! `tests/README.md` in the workspace has the command that runs both.

#![allow(clippy::unwrap_used, reason = "`allow-unwrap-in-tests` does not cover the functions that tests share")]

mod access;
mod cache;
mod callers;
mod cluster {
    pub(crate) mod calls;
}
mod compatible;
mod completion;
mod compression {
    mod enabled;
    mod records;
}
mod conformance;
#[cfg(feature = "credentials")]
mod credentials;
mod denied;
mod discovery;
mod durability;
mod envoy;
mod eviction;
mod full {
    mod blocked;
    mod outcomes;
}
mod incidents;
mod isolation;
mod listing;
mod messagepack;
#[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
mod native_tls;
mod pools;
mod ready {
    mod topologies;
}
mod reconnects;
mod retries;
mod rollouts;
mod round_trips {
    mod topologies;
}
mod sentinels;
mod servers;
mod settings;
#[expect(dead_code, reason = "shared with the quick tests")]
mod support;
#[cfg(any(feature = "tls-rustls", feature = "tls-native-tls"))]
mod tls;
mod urls;
