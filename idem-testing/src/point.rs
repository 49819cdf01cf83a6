//! Crash points. A simulation runs all its tasks on one thread, so a thread-local tracks their progress.

use std::cell::RefCell;
use std::fmt;
use std::future::{pending, poll_fn};
use std::panic::Location;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use crate::faults::StoreRequest;

/// Each point repeats the call up to that point, so the total time is quadratic in their number.
pub(crate) const MAX_POINTS: usize = 2000;

thread_local! {
    static TRACKER: RefCell<Option<Tracker>> = const { RefCell::new(None) };
}

/// Marks a place where the real implementation of a fake would wait for I/O.
///
/// An in-memory fake never suspends, so a [`Simulation`](crate::Simulation) can neither crash nor run a concurrent
/// duplicate there. Await this before and after the fake's side effect. A failure reports `name` and the source
/// location. Outside a crash test, this only yields to the runtime.
#[track_caller]
pub fn crash_point(name: &'static str) -> impl Future<Output = ()> + Send {
    let point = Point::Named(name, Location::caller());
    async move { if TRACKER.with_borrow(Option::is_some) { point.pass().await } else { tokio::task::yield_now().await } }
}

#[derive(Clone, Copy)]
pub(crate) enum Point {
    Named(&'static str, &'static Location<'static>),
    Request(StoreRequest),
    Reply(StoreRequest),
    /// The call returned `Pending`.
    Suspended,
    /// The runtime ran out of work. This reveals the awaits of spawned tasks, whose polls are not observable.
    Idle,
}

impl Point {
    /// Never returns if the process crashes here.
    pub(crate) async fn pass(self) {
        if self.reach() {
            pending::<()>().await;
        }
    }

    /// Records the point and returns whether the process has crashed.
    pub(crate) fn reach(self) -> bool {
        TRACKER.with_borrow_mut(|tracker| tracker.as_mut().is_some_and(|tracker| tracker.reach(self)))
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(name, location) => write!(f, "\"{name}\" ({location})"),
            Self::Request(request) => write!(f, "before idem {}", request.action()),
            Self::Reply(request) => write!(f, "after idem {}", request.action()),
            Self::Suspended => f.write_str("the call is suspended"),
            Self::Idle => f.write_str("all tasks are waiting"),
        }
    }
}

/// Identifies a point across runs. A plain count would not, because lease renewals add points at random times.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) elapsed: Duration,
    /// Counts the points at the same instant, from 1.
    ordinal: usize,
}

/// The points that one call reached.
#[derive(Default)]
pub(crate) struct Trace {
    pub(crate) points: Vec<(Position, Point)>,
    /// Whether the call was stopped at the last point.
    pub(crate) crashed: bool,
}

struct Tracker {
    started: Instant,
    crash_after: Option<Position>,
    trace: Trace,
    waker: Waker,
}

impl Tracker {
    fn reach(&mut self, point: Point) -> bool {
        let Trace { points, crashed } = &mut self.trace;
        if !*crashed {
            let elapsed = self.started.elapsed();
            let same_instant = points.last().filter(|(last, _)| last.elapsed == elapsed);
            let position = Position { elapsed, ordinal: same_instant.map_or(1, |(last, _)| last.ordinal + 1) };
            points.push((position, point));
            *crashed = self.crash_after.is_some_and(|after| position > after) || points.len() > MAX_POINTS;
            if *crashed {
                self.waker.wake_by_ref();
            }
        }
        *crashed
    }
}

/// Removes the tracker even if the call panics or times out.
struct Tracking;

impl Drop for Tracking {
    fn drop(&mut self) {
        TRACKER.set(None);
    }
}

/// Runs `call` until it returns or any task reaches the first point beyond `crash_after`.
pub(crate) async fn run_until_crash(call: impl Future, crash_after: Option<Position>) -> Trace {
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    TRACKER.set(Some(Tracker { started: Instant::now(), crash_after, trace: Trace::default(), waker }));
    let _tracking = Tracking;
    let mut call = pin!(call);
    poll_fn(|cx| {
        let crashed = TRACKER.with_borrow(|tracker| tracker.as_ref().is_some_and(|tracker| tracker.trace.crashed));
        let ended = crashed || call.as_mut().poll(cx).is_ready() || Point::Suspended.reach();
        if ended { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    TRACKER.take().map(|tracker| tracker.trace).unwrap_or_default()
}
