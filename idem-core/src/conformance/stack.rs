//! Keeps the scenarios' futures off the stack.

use std::pin::Pin;

/// Creates a future on the heap.
///
/// In a debug build, each future that a function creates has its own slots in that function's stack frame, and a scenario's
/// future contains those of the store, which can be large. With this closure, the slots last only until the future is boxed.
pub(super) fn boxed<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(create())
}
