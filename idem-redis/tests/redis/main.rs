//! The quick tests, which check idem's guarantees on a standalone Redis. Each test starts its own server.
//!
//! This directory builds two binaries, so that `cargo xtask test` compiles only this one. `main_store.rs` lists the
//! modules of the other. A subject with tests in both has a directory, and each binary names its own files in it.

mod arguments;
mod capacity;
mod claim_replies;
mod clones;
mod cluster {
    mod hash_slots;
}
mod compression {
    mod reading;
    mod records;
}
mod connections;
mod corruption;
mod crashes;
mod decoding;
mod drops;
mod durations;
mod errors;
mod expired_leases;
mod failover;
mod fault_support;
mod fences;
mod full {
    mod calls;
}
mod keys;
mod lease_support;
mod leases;
mod lost_replies;
mod outages;
mod races;
mod ready {
    mod standalone;
}
mod recorders;
mod results;
mod round_trips {
    mod commands;
}
mod runtimes;
mod scripts;
mod secrets;
mod shutdown;
mod slow;
mod storm;
mod support;
mod unknown;
mod waiting;
