//! Finds the engine for a call that does not name one: the task's engine, then the test's, then the installed one.

use std::fmt;
use std::future::Future;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::runtime::{Handle, Id};

use super::Engine;
use crate::error::{Failure, HOW_TO_PROVIDE_AN_ENGINE};

static INSTALLED: OnceLock<Engine> = OnceLock::new();

/// The engines that [`test_engine!`](crate::test_engine) created, by runtime. Only tests initialize this, so other
/// calls take no lock.
static TEST_ENGINES: OnceLock<Mutex<Vec<(Id, Engine)>>> = OnceLock::new();

tokio::task_local! {
    static TASK_ENGINE: Source;
}

/// The default engine of a task, with the reason why it is the default.
#[derive(Debug, Clone)]
enum Source {
    /// The program has made this engine the default.
    Chosen(Engine),
    /// An HTTP layer has lent its engine to its handler. An inner layer may lend another.
    Lent(Engine),
    /// This engine would be the default, but an HTTP layer has another, so calls use neither.
    Disputed(Engine),
}

impl Source {
    fn current() -> Option<Self> {
        let outside_tasks = || current_test_engine().or_else(|| INSTALLED.get().cloned()).map(Self::Chosen);
        TASK_ENGINE.try_with(Clone::clone).ok().or_else(outside_tasks)
    }
}

/// Installs `engine` as the process-wide default for annotated functions.
///
/// Call it in `main`, and not in a startup function that tests call too, because they share one process.
///
/// # Errors
///
/// Returns [`AlreadyInstalled`] if an engine is already installed. That engine remains in place.
pub fn install(engine: Engine) -> Result<(), AlreadyInstalled> {
    INSTALLED.set(engine).map_err(|_| AlreadyInstalled)
}

/// Runs `future` with `engine` as the default for annotated functions, overriding the installed engine.
///
/// Spawned tasks do not inherit it. Use [`test_engine!`](crate::test_engine) to cover a whole test, including its
/// tasks.
///
/// With `#[tokio::test(start_paused = true)]`, tokio advances the clock whenever the test waits for I/O, so requests to
/// a real store time out. Use [`Engine::in_memory`], whose leases follow tokio's clock, or call `tokio::time::resume()`
/// first.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let engine = idem::Engine::in_memory();
/// idem::with_engine(engine, async {
///     // annotated functions called here use it
/// })
/// .await;
/// # }
/// ```
pub async fn with_engine<F: Future>(engine: Engine, future: F) -> F::Output {
    TASK_ENGINE.scope(Source::Chosen(engine), future).await
}

/// Gives the current test its own in-memory engine for annotated functions.
///
/// Call it at the start of a test or in a shared setup function. Further calls in the same test have no effect.
///
/// The engine belongs to the test's runtime, so spawned tasks use it too, but a server with runtimes of its own does
/// not. It overrides the [installed](crate::install) engine and is overridden by [`with_engine`](crate::with_engine). The macro compiles only under `cfg(test)`.
///
/// ```
/// #[cfg(test)]
/// mod tests {
///     fn set_up() {
///         idem::test_engine!();
///     }
/// }
/// ```
///
/// # Panics
///
/// Panics if called outside a tokio runtime.
#[macro_export]
macro_rules! test_engine {
    () => {{
        #[cfg(not(test))]
        ::core::compile_error!("`test_engine!` is only available in tests; call `idem::install` in production");
        $crate::macros::test_engine()
    }};
}

/// Implements [`test_engine!`](crate::test_engine). The macro itself checks that it is used in a test.
pub fn test_engine() {
    let runtime = Handle::current().id();
    let mut engines = test_engines();
    if engines.iter().all(|(id, _)| *id != runtime) {
        engines.push((runtime, Engine::in_memory()));
    }
}

/// Makes an engine the default for all tasks of one runtime, until this guard is dropped. The testing kit uses it.
#[derive(Debug)]
pub struct RuntimeEngine {
    runtime: Id,
    engine: u64,
}

impl RuntimeEngine {
    /// Registers `engine` for `runtime`. It overrides any engine that the runtime already has.
    #[must_use]
    pub fn new(runtime: &Handle, engine: Engine) -> Self {
        let guard = Self { runtime: runtime.id(), engine: engine.id() };
        test_engines().push((runtime.id(), engine));
        guard
    }
}

impl Drop for RuntimeEngine {
    fn drop(&mut self) {
        test_engines().retain(|(runtime, engine)| (*runtime, engine.id()) != (self.runtime, self.engine));
    }
}

fn test_engines() -> MutexGuard<'static, Vec<(Id, Engine)>> {
    TEST_ENGINES.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner)
}

fn current_test_engine() -> Option<Engine> {
    let engines = TEST_ENGINES.get()?.lock().unwrap_or_else(PoisonError::into_inner);
    let runtime = Handle::try_current().ok()?.id();
    engines.iter().rfind(|(id, _)| *id == runtime).map(|(_, engine)| engine.clone())
}

/// The error returned by [`install`] if an engine is already installed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an engine is already installed; that is possible only once in a process, which tests share: {HOW_TO_PROVIDE_AN_ENGINE}"
)]
pub struct AlreadyInstalled;

/// Includes the message, because `unwrap` and `main` print an error with `Debug`.
impl fmt::Debug for AlreadyInstalled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlreadyInstalled: {self}")
    }
}

/// Wraps `future` so that it keeps the current task's engine when it is spawned as another task.
pub(crate) fn carried<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let engine = TASK_ENGINE.try_with(Clone::clone).ok();
    async move {
        match engine {
            Some(engine) => TASK_ENGINE.scope(engine, future).await,
            None => future.await,
        }
    }
}

/// The engine that an HTTP layer gives to the annotated functions of its handler.
///
/// Create it in the task in which the request arrives, because it depends on that task's engine.
#[derive(Debug, Clone)]
pub struct HandlerEngine(Source);

impl HandlerEngine {
    /// Uses the layer's `engine`, but makes calls fail if they would use another one without any layer.
    #[must_use]
    pub fn undisputed(engine: &Engine) -> Self {
        Self(match Source::current() {
            None | Some(Source::Lent(_)) => Source::Lent(engine.clone()),
            Some(Source::Chosen(other) | Source::Disputed(other)) => {
                if other.id() == engine.id() {
                    Source::Chosen(other)
                } else {
                    Source::Disputed(other)
                }
            }
        })
    }

    /// Uses the layer's `engine` in any case.
    #[must_use]
    pub fn overriding(engine: &Engine) -> Self {
        Self(Source::Lent(engine.clone()))
    }

    /// Uses the engine that calls would use without the layer, if there is one.
    #[must_use]
    pub fn current() -> Option<Self> {
        Some(Self(match Source::current()? {
            Source::Disputed(engine) => Source::Chosen(engine),
            source => source,
        }))
    }

    /// Runs `future` with this engine.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        TASK_ENGINE.scope(self.0.clone(), future)
    }

    /// Like [`scope`](Self::scope), but for a synchronous closure, such as a `poll` method.
    pub fn enter<T>(&self, poll: impl FnOnce() -> T) -> T {
        TASK_ENGINE.sync_scope(self.0.clone(), poll)
    }
}

/// Returns why [`Engine::try_current`] finds no engine.
pub(crate) fn why_missing() -> Failure {
    if matches!(Source::current(), Some(Source::Disputed(_))) { Failure::TwoEngines } else { Failure::NoEngine }
}

/// # Finding the current engine
impl Engine {
    /// Returns the engine that annotated functions use by default: that of [`with_engine`] or of the HTTP layer,
    /// otherwise that of [`test_engine!`](crate::test_engine), otherwise the [installed](install) one.
    ///
    /// If a handler's function would use another engine without the HTTP layer, it could run once on each, so it fails
    /// with [`Config`](crate::ErrorKind::Config). Call `keep_current_engine` on the layer to use that other engine, or
    /// `override_current_engine` to use the layer's.
    ///
    /// # Panics
    ///
    /// Panics if there is no engine, or if a handler has two and its layer has neither option.
    /// [`try_current`](Self::try_current) returns `None` instead.
    #[must_use]
    #[track_caller]
    pub fn current() -> Self {
        let Some(engine) = Self::try_current() else { panic!("{}", why_missing()) };
        engine
    }

    /// Returns the [current](Self::current) engine, or `None` if there is none.
    #[must_use]
    pub fn try_current() -> Option<Self> {
        match Source::current()? {
            Source::Chosen(engine) | Source::Lent(engine) => Some(engine),
            Source::Disputed(_) => None,
        }
    }
}
