//! A load whose calls start on schedule, whether or not earlier ones have ended.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;

/// Starts `rate` calls per second for `length`. Returns when each was due, and its result.
pub(crate) async fn offer<T: Send + 'static, F: Future<Output = Result<T, Failure>> + Send + 'static>(
    rate: f64,
    length: Duration,
    call: impl Fn(usize) -> F,
) -> Result<Vec<(Duration, T)>, Failure> {
    let start = Instant::now();
    let mut calls = Vec::new();
    for due in (0..u32::MAX).map(|number| Duration::from_secs_f64(f64::from(number) / rate)) {
        if due >= length {
            break;
        }
        sleep_until(start + due).await;
        calls.push((due, tokio::spawn(call(calls.len()))));
    }
    let mut ends = Vec::new();
    for (due, call) in calls {
        ends.push((due, call.await??));
    }
    Ok(ends)
}
