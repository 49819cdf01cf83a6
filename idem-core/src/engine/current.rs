//! Where a call finds its engine when none is named: the task's own, else the installed one.

use std::future::Future;
use std::sync::{Mutex, OnceLock, PoisonError};

use tokio::runtime::{Handle, Id};

use super::Engine;

static INSTALLED: OnceLock<Engine> = OnceLock::new();

/// What [`test_engine!`](crate::test_engine) made, by runtime. Never filled outside of tests, so calls elsewhere take no lock.
static OF_TESTS: OnceLock<Mutex<Vec<(Id, Engine)>>> = OnceLock::new();

tokio::task_local! {
    static OF_THIS_TASK: Engine;
}

/// Makes `engine` the one that annotated functions use, for the whole process.
///
/// # Errors
///
/// [`AlreadyInstalled`], if there is one already; it stays.
pub fn install(engine: Engine) -> Result<(), AlreadyInstalled> {
    INSTALLED.set(engine).map_err(|_| AlreadyInstalled)
}

/// Runs `future` with `engine` as the one that annotated functions use: for tests. It wins over the installed one. A task
/// that `future` spawns does not inherit it. [`test_engine!`](crate::test_engine) does the same for all of a test.
///
/// **Paused clocks and Redis.** Under `#[tokio::test(start_paused = true)]` tokio's clock jumps ahead whenever a test waits for
/// IO alone, so every call on a Redis store times out. Use [`Engine::in_memory`] there, whose leases follow that clock, or
/// call `tokio::time::resume()` first.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let engine = idem_core::Engine::in_memory();
/// idem_core::with_engine(engine, async {
///     // annotated functions called here use it
/// })
/// .await;
/// # }
/// ```
pub async fn with_engine<F: Future>(engine: Engine, future: F) -> F::Output {
    OF_THIS_TASK.scope(engine, future).await
}

/// Gives each test an in-memory engine of its own, which annotated functions use: for tests that were there before the
/// attribute. One line in the set-up function that a file's tests share is enough, or one at the start of a test. Called again in
/// the same test it changes nothing.
///
/// The engine belongs to the test's runtime, so tasks that the test spawns use it too. It wins over an
/// [installed](crate::install) one; [`with_engine`](crate::with_engine) wins over it. Outside of tests this does not compile.
///
/// ```
/// #[cfg(test)]
/// mod tests {
///     fn set_up() {
///         idem_core::test_engine!(); // `idem::test_engine!()` by the facade
///     }
/// }
/// ```
///
/// # Panics
///
/// Outside of a tokio runtime.
#[macro_export]
macro_rules! test_engine {
    () => {{
        #[cfg(not(test))]
        ::core::compile_error!("`test_engine!` is for tests: a service calls `install` with an engine on its store");
        $crate::macros::test_engine()
    }};
}

/// What [`test_engine!`](crate::test_engine) calls, which checks that this is a test.
pub fn test_engine() {
    let runtime = Handle::current().id();
    let mut engines = OF_TESTS.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner);
    if engines.iter().all(|(of, _)| *of != runtime) {
        engines.push((runtime, Engine::in_memory()));
    }
}

fn of_this_test() -> Option<Engine> {
    let engines = OF_TESTS.get()?.lock().unwrap_or_else(PoisonError::into_inner);
    let runtime = Handle::try_current().ok()?.id();
    engines.iter().find(|(of, _)| *of == runtime).map(|(_, engine)| engine.clone())
}

/// There is an installed engine already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an engine is installed already")]
pub struct AlreadyInstalled;

/// `future` with the engine of this task, for another task.
pub fn carried<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let engine = OF_THIS_TASK.try_with(Clone::clone).ok();
    async move {
        match engine {
            Some(engine) => OF_THIS_TASK.scope(engine, future).await,
            None => future.await,
        }
    }
}

pub(crate) fn current() -> Option<Engine> {
    OF_THIS_TASK.try_with(Clone::clone).ok().or_else(of_this_test).or_else(|| INSTALLED.get().cloned())
}
