//! Tracks the calls that enclose a call, so that graceful shutdown admits the steps of a running one.

use super::Engine;

/// The engines of a call and of the calls that enclose it.
#[derive(Clone)]
pub(crate) struct Nesting {
    engine: u64,
    /// The other engines of enclosing calls. With a single engine this never allocates.
    others: Vec<u64>,
    /// Whether a call on the same engine encloses this one.
    pub(crate) is_step: bool,
}

impl Nesting {
    pub(crate) fn new(engine: &Engine, outer: Option<Self>) -> Self {
        let engine = engine.id();
        let Some(mut outer) = outer else { return Self { engine, others: Vec::new(), is_step: false } };
        let is_step = outer.engine == engine || outer.others.contains(&engine);
        if outer.engine != engine && !outer.others.contains(&outer.engine) {
            outer.others.push(outer.engine);
        }
        Self { engine, others: outer.others, is_step }
    }
}
