//! Retries a request a few times, with exponential backoff and jitter.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// The longest pause before each retry.
const MAX_PAUSES: [Duration; 3] = [Duration::from_millis(25), Duration::from_millis(50), Duration::from_millis(100)];

/// Calls `send` again while its error `is_retryable`, and returns the last response that has arrived.
///
/// A retry starts only before `retry_until`, so slow responses leave time for fewer retries. It is abandoned after
/// `retry_timeout`.
pub(crate) async fn retry<T, E, F>(
    retry_until: Instant,
    retry_timeout: Duration,
    is_retryable: fn(&E) -> bool,
    send: impl Fn() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut response = send().await;
    for max_pause in MAX_PAUSES {
        if !response.as_ref().is_err_and(is_retryable) {
            break;
        }
        let pause = max_pause.mul_f64(fastrand::f64());
        if Instant::now() + pause > retry_until {
            break;
        }
        sleep(pause).await;
        let Ok(next) = timeout(retry_timeout, send()).await else { break };
        response = next;
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pauses_are_short_and_vary() {
        fastrand::seed(1);
        let mut totals = HashSet::new();
        for _ in 0..20 {
            let started = Instant::now();
            let retry_until = started + Duration::from_mins(1);
            retry(retry_until, Duration::MAX, |()| true, || async { Err::<(), ()>(()) }).await.unwrap_err();
            totals.insert(started.elapsed());
        }
        assert!(totals.len() > 10, "{totals:?}");
        assert!(totals.iter().all(|total| *total < Duration::from_millis(180)), "{totals:?}");
    }
}
