//! Runs a payment example through every sequence of the events that can happen to one order.

use std::collections::{HashSet, VecDeque};
use std::fmt::Debug;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::admin::{InspectReply, Key};
use idem::{Engine, IdempotencyKey, Identity};

/// The examples' `recover_after`, the lease and a second.
pub const WAIT: Duration = Duration::from_secs(331);

/// A shop with one order. Its methods panic if a guarantee is broken.
pub trait World {
    type Event: Copy + Debug;

    fn events() -> Vec<Self::Event>;

    async fn new() -> Self;

    async fn apply(&mut self, event: Self::Event);

    /// Describes everything that later events depend on, without random IDs.
    async fn state(&self) -> String;

    /// Checks how the order ends once nothing fails any more. If the customer `returns`, they try again.
    async fn finish(self, returns: bool);
}

/// Plays every sequence of up to `length` events, and returns the number of distinct states that they reach.
///
/// Sequences that reach the same state continue alike, so only the shortest of them is extended.
pub async fn explore<W: World>(length: usize) -> usize {
    let mut seen = HashSet::new();
    let mut prefixes = VecDeque::from([Vec::new()]);
    while let Some(prefix) = prefixes.pop_front() {
        for event in W::events() {
            let events = [&prefix[..], &[event]].concat();
            let checking = async {
                let world = replay::<W>(&events).await;
                if !seen.insert(world.state().await) {
                    return false;
                }
                world.finish(true).await;
                replay::<W>(&events).await.finish(false).await;
                true
            };
            let is_new = AssertUnwindSafe(Box::pin(checking)).catch_unwind().await;
            if is_new.unwrap_or_else(|_| panic!("after {events:?}")) && events.len() < length {
                prefixes.push_back(events);
            }
        }
    }
    seen.len()
}

pub async fn replay<W: World>(events: &[W::Event]) -> W {
    let mut world = W::new().await;
    for event in events {
        world.apply(*event).await;
    }
    world
}

/// Runs `call` on `engine`. If it crashes, waits until its lease has expired and returns `None`.
pub async fn survive<T>(engine: &Engine, call: impl Future<Output = T>) -> Option<T> {
    let result = AssertUnwindSafe(idem::with_engine(engine.clone(), Box::pin(call))).catch_unwind().await;
    if result.is_err() {
        tokio::time::sleep(engine.policy().get_lease() + Duration::from_secs(1)).await;
    }
    result.ok()
}

pub fn identity(operation: &'static str, key: impl IdempotencyKey) -> Identity {
    Identity::new(operation, None, &Key::of(&key).expect("a valid key"))
}

pub async fn status(engine: &Engine, identity: &Identity) -> &'static str {
    match engine.inspect(identity).await.expect("a reply") {
        InspectReply::Known(known) => known.status.as_str(),
        _ => "absent",
    }
}
