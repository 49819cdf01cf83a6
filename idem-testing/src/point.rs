//! Crash points. A simulated process runs all its tasks on one thread, so a thread-local tracks their progress.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::limit;
use crate::trace::{Interruption, Point, Position, Trace, Visit};

/// The most points that a call may have. The call is run again for each point, so the total time is quadratic in their
/// number.
pub(crate) const MAX_POINTS: usize = 2000;

thread_local! {
    static TRACKER: RefCell<Option<Tracker>> = const { RefCell::new(None) };
}

/// Marks a place where the real implementation of a fake would wait for I/O.
///
/// An in-memory fake never suspends, so a [`Simulation`](crate::Simulation) can neither crash nor run a concurrent
/// branch there. Await this before and after the fake's side effect. A failure reports `name` and the source location.
/// Outside a crash test, this only yields to the runtime.
///
/// ```
/// use idem::testing::crash_point;
///
/// async fn send(mails: &std::cell::Cell<u32>) {
///     crash_point("sending").await;
///     mails.set(mails.get() + 1);
///     crash_point("sent").await;
/// }
/// ```
#[track_caller]
pub fn crash_point(name: &'static str) -> impl Future<Output = ()> + Send {
    let point = Point::Named { name, location: Location::caller(), can_fail: false };
    async move { _ = point.visit().await }
}

/// A [`crash_point`] at which the real implementation can also fail.
///
/// Before a fake's side effect, it stands for a request that was lost. After it, it stands for a lost response.
///
/// ```
/// use idem::testing::error_point;
///
/// async fn send_mail(sent: &std::cell::Cell<u32>) -> std::io::Result<()> {
///     error_point("sending").await?;
///     sent.set(sent.get() + 1);
///     error_point("sent").await
/// }
/// ```
///
/// # Errors
///
/// A crash test makes each error point fail in one of its runs, with [`io::ErrorKind::ConnectionReset`]. It never fails
/// in a retry or outside a crash test.
#[track_caller]
pub fn error_point(name: &'static str) -> impl Future<Output = io::Result<()>> + Send {
    let point = Point::Named { name, location: Location::caller(), can_fail: true };
    async move {
        if point.visit().await {
            return Err(io::Error::new(io::ErrorKind::ConnectionReset, format!("injected error at \"{name}\"")));
        }
        Ok(())
    }
}

/// What happens to the first call of a run. Named points are numbered from 0 in the order in which they are reached.
#[derive(Clone, Copy, Default)]
pub(crate) struct Plan {
    /// The named point that waits for other branches.
    pub(crate) slow: Option<usize>,
    /// The named point that returns an error.
    pub(crate) error: Option<usize>,
    /// The process crashes at the first point beyond this position, or else when the call returns.
    pub(crate) crash_after: Option<Position>,
    /// Whether the crash unwinds the stack, instead of leaving the call pending forever. Only unwinding stops `join!`
    /// from polling its next branch. However, it poisons locks and can be caught, so it is used only after a run
    /// without it has shown that code keeps running after the crash.
    pub(crate) unwinds: bool,
}

/// The payload with which a crash unwinds.
struct Crash;

impl Point {
    /// Visits a point that cannot fail. Never returns if the process crashes here.
    pub(crate) async fn pass(self) {
        self.visit().await;
    }

    /// Records a point at which no code is running.
    pub(crate) fn reach(self) {
        with_tracker(|tracker| tracker.record(self));
    }

    /// Records a point in synchronous code, which cannot suspend the call. Every run reaches such a point, so it counts
    /// toward `Position::marks`.
    pub(crate) fn mark(self) {
        let unwinds = with_tracker(|tracker| {
            tracker.visit(self);
            // A crash normally takes effect when the call next suspends. I/O that is ready does not suspend, so the
            // call could still commit its transaction. Set `ran_after_crash`, so that the run is repeated with
            // unwinding.
            tracker.trace.ran_after_crash |= tracker.trace.crashed();
            tracker.trace.crashed() && tracker.plan.unwinds
        });
        if unwinds == Some(true) {
            resume_unwind(Box::new(Crash));
        }
    }

    /// Applies the plan, and returns whether the point fails.
    async fn visit(self) -> bool {
        // Suspend once the time limit has passed, so that the watchdog can fail the step. The in-memory store never
        // suspends, so a loop that polls it would never return to the runtime by itself.
        if limit::has_expired() {
            pending::<()>().await;
        }
        let Some((delay, fails)) = with_tracker(|tracker| tracker.visit(self)) else {
            if matches!(self, Self::Named { .. }) {
                tokio::task::yield_now().await;
            }
            return false;
        };
        if let Some(delay) = delay {
            sleep(delay).await;
            with_tracker(|tracker| tracker.is_delaying = false);
        }
        match with_tracker(|tracker| (tracker.trace.crashed(), tracker.plan.unwinds)) {
            Some((true, true)) => resume_unwind(Box::new(Crash)),
            Some((true, false)) => pending().await,
            _ => fails,
        }
    }
}

struct Tracker {
    clock: Clock,
    plan: Plan,
    started: Instant,
    marks: usize,
    named: usize,
    is_delaying: bool,
    trace: Trace,
    waker: Waker,
}

impl Tracker {
    /// Records a named point or a store point. Returns how long it waits and whether it then fails.
    fn visit(&mut self, point: Point) -> (Option<Duration>, bool) {
        if self.trace.crashed() {
            self.trace.ran_after_crash = true;
            return (None, false);
        }
        self.trace.was_overtaken |= self.is_delaying;
        self.marks += 1;
        self.record(point);
        let (Point::Named { can_fail, .. }, false) = (point, self.trace.crashed()) else { return (None, false) };
        let point_number = Some(self.named);
        let visit_index = self.trace.visits.len() - 1;
        self.named += 1;
        let is_slow = self.plan.slow == point_number;
        let fails = can_fail && self.plan.error == point_number;
        if is_slow {
            self.trace.slow = Some(visit_index);
            self.is_delaying = true;
        }
        if fails {
            self.trace.interruption = Interruption::Error(visit_index);
        }
        (is_slow.then(|| self.clock.slow_point()), fails)
    }

    /// Adds `point` to the trace, and crashes the process if the plan says so.
    fn record(&mut self, point: Point) {
        if self.trace.crashed() {
            return;
        }
        let elapsed = self.started.elapsed();
        let simulated = if self.clock == Clock::Simulated { elapsed } else { Duration::ZERO };
        let mut position = Position { simulated, marks: self.marks, ordinal: 1 };
        if let Some(last) = self.trace.visits.last().filter(|last| last.position >= position) {
            position.ordinal = last.position.ordinal + 1;
        }
        self.trace.visits.push(Visit { point, position, elapsed });
        if self.plan.crash_after.is_some_and(|after| position > after) || self.trace.visits.len() > MAX_POINTS {
            self.trace.interruption = Interruption::Crash;
            self.waker.wake_by_ref();
        }
    }
}

fn with_tracker<T>(access: impl FnOnce(&mut Tracker) -> T) -> Option<T> {
    TRACKER.with_borrow_mut(|tracker| tracker.as_mut().map(access))
}

/// Removes the tracker even if the call panics or times out.
struct TrackerGuard;

impl Drop for TrackerGuard {
    fn drop(&mut self) {
        TRACKER.set(None);
    }
}

/// Runs `call` according to `plan`. Returns its trace, and its result unless the process crashed.
pub(crate) async fn track<F: Future>(call: F, plan: Plan, clock: Clock) -> (Trace, Option<F::Output>) {
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let started = Instant::now();
    let trace = Trace::default();
    TRACKER.set(Some(Tracker { clock, plan, started, marks: 0, named: 0, is_delaying: false, trace, waker }));
    let _guard = TrackerGuard;
    let mut call = Box::pin(call);
    let crashed = || with_tracker(|tracker| tracker.trace.crashed()) == Some(true);
    let result = poll_fn(|cx| {
        if !crashed() {
            match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx))) {
                Ok(Poll::Ready(result)) => return Poll::Ready(Some(result)),
                Ok(Poll::Pending) => Point::Suspended.reach(),
                Err(panic) if panic.is::<Crash>() => {}
                Err(panic) => resume_unwind(panic),
            }
        }
        if crashed() { Poll::Ready(None) } else { Poll::Pending }
    })
    .await;
    let mut trace = TRACKER.take().map(|tracker| tracker.trace).unwrap_or_default();
    if plan.crash_after.is_some() && !trace.crashed() {
        trace.interruption = Interruption::CrashAfterReturn;
    }
    (trace, result.filter(|_| plan.crash_after.is_none()))
}
