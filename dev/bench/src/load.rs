//! Generates load from concurrent callers.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::failure::Failure;

/// When the callers stop.
#[derive(Clone, Copy)]
pub(crate) enum Stop {
    After(Duration),
    /// Stop once the callers have made this many calls in total.
    Calls(usize),
}

/// The measurements of one round.
pub(crate) struct Round {
    pub(crate) per_second: f64,
    /// How long each call took, in microseconds.
    pub(crate) took: Vec<f32>,
}

/// Spawns `callers` tasks, each of which makes calls sequentially. `call` receives the index of the caller and that of
/// the call.
pub(crate) async fn drive<C, F>(callers: usize, stop: Stop, call: C) -> Result<Round, Failure>
where
    C: Fn(usize, usize) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), Failure>> + Send,
{
    let start = Instant::now();
    let goes_on = move |caller: usize, done: usize| match stop {
        Stop::After(duration) => start.elapsed() < duration,
        Stop::Calls(calls) => done * callers + caller < calls,
    };
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let call = call.clone();
        tasks.spawn(async move {
            let mut took = Vec::new();
            while goes_on(caller, took.len()) {
                let began = Instant::now();
                call(caller, took.len()).await?;
                took.push(began.elapsed().as_secs_f32() * 1e6);
            }
            Ok::<_, Failure>(took)
        });
    }
    let mut took = Vec::new();
    while let Some(done) = tasks.join_next().await {
        took.extend(done??);
    }
    Ok(Round { per_second: per_second(took.len(), start.elapsed()), took })
}

#[expect(clippy::cast_precision_loss, reason = "nobody makes 2^52 calls")]
fn per_second(calls: usize, took: Duration) -> f64 {
    calls as f64 / took.as_secs_f64()
}
