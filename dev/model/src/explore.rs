//! A breadth-first search of a world's states.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use indexmap::IndexSet;

use crate::hash::Fast;
use crate::mutation::Mutation;
use crate::state::State;
use crate::steps::Model;
use crate::world::World;

/// The size and duration of a search that found no violation.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) states: usize,
    pub(crate) edges: usize,
    pub(crate) took: Duration,
}

/// A violated invariant, with the steps that led to it.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) what: &'static str,
    pub(crate) trace: String,
    pub(crate) states: usize,
}

/// How a state was first reached.
struct Origin {
    parent: u32,
    /// Which of its parent's steps leads here.
    step: u8,
}

/// Visits every state of `world`, and stops at the first violated invariant.
pub(crate) fn explore(world: World, mutation: Option<Mutation>) -> Result<Report, Violation> {
    let began = Instant::now();
    let mut model = Model::new(world, mutation);
    // In the order in which they were found.
    let mut states: IndexSet<State, Fast> = IndexSet::from_iter([State::start()]);
    let mut origins = vec![Origin { parent: 0, step: 0 }];
    let mut parent = 0;
    let mut edges = 0;
    while let Some(&state) = states.get_index(parent as usize) {
        for (step, next) in (0..).zip(model.steps(&state)) {
            edges += 1;
            if let Err(what) = next.verdict {
                origins.push(Origin { parent, step });
                return Err(Violation { what, trace: trace(&mut model, &origins), states: origins.len() });
            }
            if states.insert(next.state) {
                origins.push(Origin { parent, step });
            }
        }
        parent += 1;
    }
    Ok(Report { states: origins.len(), edges, took: began.elapsed() })
}

/// Returns the labels of the steps from the initial state to the last one that was reached.
fn trace(model: &mut Model, origins: &[Origin]) -> String {
    let mut path = Vec::new();
    let mut at = origins.len() - 1;
    while at != 0 {
        path.push(usize::from(origins[at].step));
        at = origins[at].parent as usize;
    }
    let mut text = String::new();
    let mut state = State::start();
    for step in path.into_iter().rev() {
        let next = model.steps(&state).swap_remove(step);
        writeln!(text, "  {}", next.label).expect("writing to a string cannot fail");
        state = next.state;
    }
    text
}
