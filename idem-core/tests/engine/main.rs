//! Tests the engine and the protocol on the in-memory store, mostly with tokio's clock paused.

#[macro_use]
mod support;

mod amend;
mod blocked;
mod cancellation;
mod capacity;
mod closures;
mod conformance;
mod conformance_stack;
mod connecting;
mod dead_steps;
mod documented;
mod durability;
mod fallback;
mod fingerprint;
mod fingerprint_golden;
mod held;
mod identities;
mod inheritance;
mod interruptions;
mod isolation;
#[cfg(feature = "compression")]
mod large_results;
mod lease_tracking;
mod misconfigured;
mod observe;
mod outage;
mod overload;
mod pauses;
mod policies;
mod polling;
mod protocol;
mod provider_keys;
mod recover;
mod recover_after;
mod refusal;
mod renewer;
mod replicas;
mod restoring;
mod setters;
mod stalls;
mod states;
mod steps;
mod store_limits;
mod stuck;
mod superseded;
mod traces;
mod transaction;
mod unsafe_stores;
mod workloads;
