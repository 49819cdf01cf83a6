//! Crashes a call at each of its await points.

use crate::failure::Failure;
use crate::point::{MAX_POINTS, Position, Trace, run_until_crash};
use crate::simulation::Simulation;

/// How many of the points before a crash a failure lists.
const HISTORY: usize = 10;

impl<S> Simulation<'_, S> {
    /// Crashes `call` at each await point in turn, retries it, and passes the state and the retry's result to `check`.
    /// Returns the number of crashes tested.
    ///
    /// A crash drops the call and every spawned task, and the retry starts when the lease has expired. Crashes happen
    /// before and after each store request, at each [`crash_point`](crate::crash_point), whenever the call is
    /// suspended or all tasks are waiting, and after the call has returned. Unlike in a real crash, destructors run.
    ///
    /// # Errors
    ///
    /// Returns a [`Failure`] that names the point if the retry or `check` panics. Also fails if the call has more than
    /// 2,000 points.
    #[allow(clippy::needless_pass_by_value, reason = "the lint exempts `Fn` arguments, but not `AsyncFn`")]
    pub fn crash_at_every_await<T>(
        &self,
        call: impl AsyncFn(&S) -> T,
        check: impl AsyncFn(&S, T),
    ) -> Result<usize, Failure> {
        let (process, state) = self.start()?;
        if process.run(run_until_crash(call(&state), None))?.crashed {
            return Err(too_many_points());
        }
        drop((process, state));

        let (mut tested, mut crashes) = (Position::default(), 0);
        loop {
            let (process, state) = self.start()?;
            let trace = process.run(run_until_crash(call(&state), Some(tested)))?;
            let process = process.restart()?;
            let checked = process.run(call(&state)).and_then(|result| {
                process.settle();
                process.run(check(&state, result))
            });
            checked.map_err(|failure| failure.context(describe(&trace)))?;
            crashes += 1;
            match trace.points.last() {
                Some(&(position, _)) if trace.crashed && position > tested => tested = position,
                Some(_) if trace.crashed => return Err(too_many_points()),
                _ => return Ok(crashes),
            }
        }
    }
}

fn too_many_points() -> Failure {
    Failure(format!("the call has more than {MAX_POINTS} await points: use a smaller input"))
}

fn describe(Trace { points, crashed }: &Trace) -> String {
    let mut lines = vec![match points.last() {
        Some((_, point)) if *crashed => format!("failed after a crash at await point {}: {point}", points.len()),
        _ => "failed after a crash just after the call returned".to_owned(),
    }];
    let history = (1..).zip(points).skip(points.len().saturating_sub(HISTORY));
    lines.extend(history.map(|(number, (at, point))| format!("  {number}. [{} ms] {point}", at.elapsed.as_millis())));
    lines.join("\n")
}
