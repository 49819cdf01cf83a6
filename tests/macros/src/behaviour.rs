//! The runtime behavior of annotated functions, beyond what `shapes` checks.
#![allow(
    unused_results,
    unused_qualifications,
    unreachable_pub,
    clippy::float_cmp,
    clippy::future_not_send,
    clippy::many_single_char_names,
    clippy::needless_pass_by_ref_mut,
    clippy::unused_async,
    reason = "they are of what is written here, and not of the expansion"
)]

mod callers;
mod compared;
mod control_flow;
mod default_methods;
mod detach;
mod drop_order;
mod error_types;
mod fields;
mod fingerprint;
mod generics;
mod guards;
mod judged_errors;
mod map_err;
mod nesting;
mod patterns;
mod policies;
mod recover;
mod renamed_facade;
mod shared_receiver;
mod uncompared;
mod unit_structs;
mod upgrades;
