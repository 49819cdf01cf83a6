//! Interrupts a call at each of its await points.

use std::collections::HashSet;

use crate::clock::Clock;
use crate::failure::Failure;
use crate::point::{CrashSite, MAX_POINTS, Plan, Target, track};
use crate::simulation::{Run, Simulation};
use crate::trace::{Delay, Position, Trace};
use crate::world::Retry;

impl<S> Simulation<'_, S> {
    /// Crashes `call` at each await point in turn, retries it once, and passes the state and the retry's result to
    /// `check`. Returns the number of faults tested. Prefer [`explore`](Self::explore), which finds more bugs.
    ///
    /// A crash drops the call and every spawned task, and the retry starts when the lease has expired. Crashes happen
    /// before and after each store request, at each [`crash_point`](crate::crash_point), whenever the call is
    /// suspended or all tasks are waiting, and after the call has returned. Unlike in a real crash, destructors run.
    /// Each [`error_point`](crate::error_point) also fails once, followed by a restart and the retry.
    ///
    /// This charge is unprotected, so the test catches a double charge:
    ///
    /// ```
    /// use std::cell::Cell;
    ///
    /// use idem::testing::{Simulation, crash_point};
    ///
    /// let result = Simulation::new(|_| Cell::new(0)).crash_at_every_await(
    ///     async |charges| {
    ///         charges.set(charges.get() + 1);
    ///         crash_point("charged").await;
    ///     },
    ///     async |charges, ()| assert_eq!(charges.get(), 1),
    /// );
    /// assert!(result.unwrap_err().to_string().contains(r#"await point 1: "charged""#));
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`Failure`] that names the point if the retry or `check` panics or exceeds a time limit. Also fails if
    /// the call has more than 2,000 points, or if the simulation was created by [`with_io`](Self::with_io).
    #[allow(clippy::needless_pass_by_value, reason = "the lint exempts `Fn` arguments, but not `AsyncFn`")]
    pub fn crash_at_every_await<T>(
        &self,
        call: impl AsyncFn(&S) -> T,
        check: impl AsyncFn(&S, T),
    ) -> Result<usize, Failure> {
        if self.clock == Clock::Real {
            let reason = "a single retry can arrive before a server has noticed the crash";
            return Err(Failure(format!("use `explore` with real I/O, because {reason}")));
        }
        self.reject_delay()?;
        let first = async |state: &S| drop(call(state).await);
        let retry = |run| {
            let run = self.restart(run, Retry::AfterLease)?;
            let result = run.step("the retry", &call)?;
            run.check(async |state| check(state, result).await)
        };
        let (run, baseline, _) = self.first_call(&first, Plan::default())?;
        run.end()?;
        let crashes = self.for_each_crash(&first, Plan::default(), &baseline, retry)?;
        Ok(crashes + self.for_each_error(&first, Plan::default(), &baseline, |run, _| retry(run))?)
    }

    /// Starts a run and makes its first call. The result is `None` after a crash.
    pub(crate) fn first_call<T>(
        &self,
        call: &impl AsyncFn(&S) -> T,
        plan: Plan,
    ) -> Result<(Run<S>, Trace, Option<T>), Failure> {
        let (run, trace, result) = self.call_as_planned(call, plan)?;
        if trace.ran_after_crash && cfg!(panic = "unwind") {
            run.end()?;
            return self.call_as_planned(call, Plan { unwinds: true, ..plan });
        }
        Ok((run, trace, result))
    }

    fn call_as_planned<T>(
        &self,
        call: &impl AsyncFn(&S) -> T,
        plan: Plan,
    ) -> Result<(Run<S>, Trace, Option<T>), Failure> {
        let mut run = self.start()?;
        let (trace, result) = run.call("the call", async |state| track(call(state), plan, self.clock).await)?;
        // A task that outlives the call may still be waiting at the slow point.
        if trace.delay == Delay::Pending && result.is_some() {
            run.pending_delay = self.delay.unwrap_or_default();
        }
        run.has_cut_connection = trace.has_cut_connection();
        if trace.visits.len() > MAX_POINTS {
            let advice = "use a smaller input, or look for a loop that polls";
            return Err(Failure(format!("the call has more than {MAX_POINTS} await points: {advice}")));
        }
        Ok((run, trace, result))
    }

    /// Crashes the call at each point in turn, and passes each run to `finish`. Returns the number of runs.
    pub(crate) fn for_each_crash<T>(
        &self,
        call: &impl AsyncFn(&S) -> T,
        plan: Plan,
        baseline: &Trace,
        finish: impl Fn(Run<S>) -> Result<(), Failure>,
    ) -> Result<usize, Failure> {
        let mut crashes = 0;
        let mut crash = |site: CrashSite| -> Result<Trace, Failure> {
            let plan = Plan { crash: Some(site), ..plan };
            let (run, mut trace, _) = self.first_call(call, plan)?;
            let mut finished = finish(run);
            if finished.as_ref().is_err_and(Failure::is_poisoned_lock) {
                // Simulating the crash by unwinding may have poisoned a lock, which a real crash would not do. Repeat
                // the run without unwinding, and report only a failure of that run.
                let (run, rerun_trace, _) = self.call_as_planned(call, plan)?;
                finished = finish(run);
                trace = rerun_trace;
            }
            finished.map_err(|failure| failure.context(&trace))?;
            crashes += 1;
            Ok(trace)
        };
        let mut last_tested = Position::default();
        let mut tested = HashSet::new();
        loop {
            let trace = crash(CrashSite::After(last_tested))?;
            let Some(last) = trace.visits.last().filter(|_| trace.crashed()) else { break };
            last_tested = last.position;
            tested.extend(last.occurrence);
        }
        // If the order or the number of points varies between runs, their positions have missed some of them.
        for (occurrence, _) in baseline.named_points().filter(|(occurrence, _)| !tested.contains(occurrence)) {
            crash(CrashSite::At(occurrence))?;
        }
        Ok(crashes)
    }

    /// Makes each error point in `baseline`, the trace of a call without a crash or error, fail in turn. Passes each
    /// run and its result to `finish`, and returns the number of runs.
    pub(crate) fn for_each_error<T>(
        &self,
        call: &impl AsyncFn(&S) -> T,
        plan: Plan,
        baseline: &Trace,
        finish: impl Fn(Run<S>, Option<T>) -> Result<(), Failure>,
    ) -> Result<usize, Failure> {
        let mut errors = 0;
        for (index, (occurrence, point)) in baseline.named_points().enumerate() {
            let fail = |target: Target| {
                let (run, trace, result) = self
                    .first_call(call, Plan { error: Some(target), ..plan })
                    .map_err(|failure| failure.context(format!("failed after an error at {point}")))?;
                finish(run, result).map_err(|failure| failure.context(&trace))?;
                Ok(trace)
            };
            if occurrence.kind.can_fail() {
                errors += Target::inject(index, occurrence, fail)?.len();
            }
        }
        Ok(errors)
    }
}
