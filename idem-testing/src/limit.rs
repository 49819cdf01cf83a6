//! The real-time limit of each step. A thread enforces it, because a stuck runtime's timers may never fire.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use crate::failure::Failure;

const TICK: Duration = Duration::from_millis(100);
/// How many times an overdue step is woken before its thread counts as blocked. Unlike a deadline, this count does not
/// advance while a debugger has paused the process.
const GRACE_TICKS: u32 = 100;
/// The exit code of a failed Rust test.
const FAILURE_EXIT_CODE: i32 = 101;

thread_local! {
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns whether this thread runs a step that has exceeded its limit.
pub(crate) fn has_expired() -> bool {
    DEADLINE.get().is_some_and(|deadline| Instant::now() >= deadline)
}

/// Limits one step at a time. Its thread ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Watchdog {
    limit: Duration,
    step: Arc<Mutex<Option<Step>>>,
    _alive: Sender<()>,
}

struct Step {
    name: &'static str,
    started: Instant,
    waker: Waker,
    overdue_ticks: u32,
}

impl Watchdog {
    pub(crate) fn start(limit: Duration) -> Result<Self, Failure> {
        let (alive, dropped) = mpsc::channel();
        let step = Arc::<Mutex<Option<Step>>>::default();
        let watched = Arc::clone(&step);
        let test = thread::current().name().unwrap_or("a simulation").to_owned();
        spawn(move || {
            while dropped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                if let Some(step) = lock(&watched).as_mut().filter(|step| step.started.elapsed() >= limit) {
                    step.waker.wake_by_ref();
                    step.overdue_ticks += 1;
                    if step.overdue_ticks > GRACE_TICKS {
                        exit(&test, step.name, limit);
                    }
                }
            }
        })?;
        Ok(Self { limit, step, _alive: alive })
    }

    /// Awaits `future`, or fails when the limit has passed.
    pub(crate) async fn limit<F: Future>(&self, name: &'static str, future: F) -> Result<F::Output, Failure> {
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let _step = self.watch(name, waker);
        let mut future = pin!(future);
        poll_fn(|cx| match future.as_mut().poll(cx) {
            _ if has_expired() => Poll::Ready(Err(self.exceeded(name))),
            poll => poll.map(Ok),
        })
        .await
    }

    /// Starts a step, which ends when the guard is dropped. `waker` is woken while the step is overdue.
    pub(crate) fn watch(&self, name: &'static str, waker: Waker) -> StepGuard<'_> {
        let started = Instant::now();
        *lock(&self.step) = Some(Step { name, started, waker, overdue_ticks: 0 });
        DEADLINE.set(started.checked_add(self.limit));
        StepGuard(self)
    }

    /// Drops the async tasks of `runtime`, and then waits for its blocking tasks. `Runtime::shutdown_timeout` does this
    /// in the opposite order, so it would time out if a blocking task is waiting for an async task to end.
    pub(crate) fn shut_down(&self, runtime: Runtime) -> Result<(), Failure> {
        let (done, wait) = mpsc::channel::<()>();
        spawn(move || drop((runtime, done)))?;
        match wait.recv_timeout(self.limit) {
            Err(RecvTimeoutError::Timeout) => Err(self.exceeded("the shutdown of the runtime")),
            _ => Ok(()),
        }
    }

    fn exceeded(&self, step: &str) -> Failure {
        Failure(format!(
            "{step} did not finish within the real-time limit of {:?}. The usual causes are:\n  \
             - a `spawn_blocking` task that keeps running, which stops the simulated clock and the shutdown: \
             use `std::thread::spawn`\n  \
             - a loop that polls or yields without sleeping, which stops the simulated clock: sleep between tries\n  \
             - waiting for I/O that never completes, or for a lease on the real clock: add a timeout or shorten the lease\n\
             If the code is only slow, raise `Simulation::time_limit`",
            self.limit
        ))
    }
}

/// Ends the step even if it panics.
pub(crate) struct StepGuard<'a>(&'a Watchdog);

impl Drop for StepGuard<'_> {
    fn drop(&mut self) {
        DEADLINE.set(None);
        *lock(&self.0.step) = None;
    }
}

/// Exits the test process. A thread that never returns to its runtime cannot be interrupted, so only ending the process
/// prevents a hang.
fn exit(test: &str, step: &str, limit: Duration) -> ! {
    // The test harness would capture and lose the output of `eprintln!`.
    let _ = writeln!(
        io::stderr(),
        "{test}: {step} exceeded the real-time limit of {limit:?} and is blocking its thread, so the test process exits. \
         Look for a deadlock, a blocking call or a loop that never yields, or raise `Simulation::time_limit`"
    );
    std::process::exit(FAILURE_EXIT_CODE)
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    thread::Builder::new().spawn(work).map(drop).map_err(|error| Failure(format!("cannot start a thread: {error}")))
}

fn lock(step: &Mutex<Option<Step>>) -> MutexGuard<'_, Option<Step>> {
    step.lock().unwrap_or_else(PoisonError::into_inner)
}
