//! Tools for testing that your handlers survive crashes, duplicates and store failures.
//!
//! | To find out what happens when | Use |
//! |---|---|
//! | the process crashes during a call | [`Simulation::crash_at_every_await`] |
//! | messages are delivered more than once | [`Simulation::duplicates`] |
//! | the store is down, is slow or loses data | [`FaultyStore`] |
//! | clients of a staging service retry their requests | [`DuplicateLayer`] |
//!
//! The testing page of the manual has an example of each.

mod crash;
mod duplicates;
mod failure;
mod faults;
mod layer;
mod point;
mod simulation;
mod store;

pub use failure::Failure;
pub use faults::{Faults, StoreFault, StoreRequest};
pub use layer::body::BufferedBody;
pub use layer::{Duplicate, DuplicateCounts, DuplicateLayer};
pub use point::crash_point;
pub use simulation::Simulation;
pub use store::FaultyStore;
